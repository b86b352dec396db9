apiVersion: v2
name: flotilla
description: A replicated key-value store
type: application
version: 0.9.0
appVersion: "0.9.0"
# Pods without a guard use the action `sleep` before they stop.
kubeVersion: ">=1.30.0-0"
