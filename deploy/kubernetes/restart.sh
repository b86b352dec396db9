#!/bin/sh
# Restarts the pods of Flotilla, and waits for them: sh deploy/kubernetes/restart.sh [NAMESPACE]
# A change of the manifests needs no restart, because Kubernetes replaces the pods by itself.
set -eu

set -- statefulset/flotilla ${1:+"--namespace=$1"}
count=$(kubectl get "$@" --output 'jsonpath={.spec.replicas}')
kubectl rollout restart "$@"
# Each pod gets ten minutes by default.
kubectl rollout status "$@" --timeout="$((count * ${TRIES:-300} * ${PAUSE_SECONDS:-2}))s"
