#!/bin/sh
# Replaces the pods of Flotilla one after another, so that they use the current image and settings.
#
#   sh deploy/kubernetes/restart.sh [NAMESPACE]
#
# It evicts the pods instead of deleting them, so the disruption budget applies: no working pod
# stops while another one is down. The script is safe to interrupt and to run again.
set -eu

namespace=${1:-$(kubectl config view --minify --output 'jsonpath={..namespace}')}
namespace=${namespace:-default}
# Each step is tried for ten minutes by default. A node checks all its data at its start, so raise
# TRIES if its disk needs longer to read that.
tries=${TRIES:-300}
pause=${PAUSE_SECONDS:-2}

# Prints a line for each pod: its name, its unique id, and `True` if it is ready.
pods() {
  kubectl get pods --namespace "$namespace" --selector app.kubernetes.io/name=flotilla --output \
    'jsonpath={range .items[*]}{.metadata.name} {.metadata.uid} {.status.conditions[?(@.type=="Ready")].status}{"\n"}{end}'
}

evict() {
  printf '{"apiVersion":"policy/v1","kind":"Eviction","metadata":{"name":"%s"}}' "$1" |
    kubectl create --raw "/api/v1/namespaces/$namespace/pods/$1/eviction" --filename -
}

# Succeeds if the pod $1 is ready, and no longer has the id $2.
is_replaced() {
  pods | grep -v " $2 " | grep -q "^$1 .* True$"
}

# Repeats a command until it succeeds. The first argument is the message if it never does.
repeat() {
  problem=$1
  shift
  left=$tries
  until output=$("$@" 2>&1); do
    left=$((left - 1))
    if [ "$left" -le 0 ]; then
      echo "$problem. $output" >&2
      exit 1
    fi
    sleep "$pause"
  done
}

all=$(pods)
if [ -z "$all" ]; then
  echo "The namespace $namespace has no pods of Flotilla" >&2
  exit 1
fi

# Evicts the pods in the lines $1, and then waits until all of them are ready again.
replace() {
  echo "$1" | while read -r name _; do
    echo "Replacing $name"
    repeat "$name cannot be evicted" evict "$name"
  done
  echo "$1" | while read -r name id _; do
    repeat "$name has not become ready; see: kubectl logs $name" is_replaced "$name" "$id"
  done
}

# Pods that are not ready come first, because the change may be their repair. They are replaced
# together, because none of them becomes ready without a majority.
down=$(echo "$all" | grep -v ' True$' || true)
[ -z "$down" ] || replace "$down"
echo "$all" | { grep ' True$' || true; } | while read -r pod; do
  replace "$pod"
done
echo "All pods are replaced"
