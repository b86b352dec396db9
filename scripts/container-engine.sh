#!/usr/bin/env bash
# Provides a container engine for the tests, even without an image registry. Installs nothing.
#
#   scripts/container-engine.sh up           starts the installed engine if none runs
#   scripts/container-engine.sh image NAME   pulls the image NAME if it is missing. If this fails,
#                                            builds a replacement from Debian and npm packages
#   scripts/container-engine.sh down         stops the engine if `up` has started it
#
# If no engine can run on this machine, prints the reason and exits with code 3.
# A replacement image contains this machine's npm settings and certificates. Use it only for tests,
# and never push it to a registry.
set -euo pipefail

root=$(cd "$(dirname "$0")/.." && pwd)
state=${FLOTILLA_ENGINE_STATE:-${TMPDIR:-/tmp}/flotilla-container-engine}
start_seconds=30

say() { echo "container engine: $*" >&2; }
cannot() {
  say "$*"
  exit 3
}

need() { command -v "$1" >/dev/null || cannot "$1 is not installed (Debian's package $2)"; }

# Prefer Debian's client, because another `docker` on the PATH may be a wrapper.
docker=/usr/bin/docker
[[ -x $docker ]] || docker=docker

runs() { command -v "$docker" >/dev/null && "$docker" info >/dev/null 2>&1; }

up() {
  mkdir -p "$state"
  need docker-compose docker-compose
  runs && return
  need dockerd docker.io
  [[ $(id -u) -eq 0 ]] || cannot "none runs, and only root can start one"
  say "starting dockerd"
  (
    # The engine outlives the caller, so it must not keep the caller's files open. One of them may
    # be a lock.
    for descriptor in $(ls /proc/self/fd); do
      ((descriptor < 3)) || eval "exec $descriptor>&-"
    done
    exec setsid dockerd --data-root "$state/data" --exec-root "$state/exec" --pidfile "$state/pid" \
      >"$state/dockerd.log" 2>&1 </dev/null
  ) &
  for ((i = 0; i < start_seconds * 2; i++)); do
    runs && return
    sleep 0.5
  done
  say "$(tail -n 3 "$state/dockerd.log")"
  cannot "dockerd does not start here, see $state/dockerd.log"
}

image() {
  local name=$1
  "$docker" image inspect "$name" >/dev/null 2>&1 && return
  timeout 120 "$docker" pull --quiet "$name" >/dev/null 2>&1 && return
  stand_in "$name"
}

# Builds a replacement for the base image of the Dockerfile. It has everything that the Dockerfile
# needs: Debian bookworm, Node 26, npm and a user `node`.
stand_in() {
  local name=$1 tree=$state/tree mirror
  say "$name cannot be pulled; building a stand-in from Debian's packages"
  need debootstrap debootstrap
  mirror=$(apt-get indextargets --format '$(SITE)' | head -n 1)
  rm -rf "$tree"
  debootstrap --variant=minbase --include=ca-certificates,libstdc++6,libatomic1 bookworm "$tree" "$mirror" \
    >"$state/debootstrap.log" 2>&1 || cannot "debootstrap failed, see $state/debootstrap.log"
  # The project's development dependencies contain the right version of Node.
  install -m 755 "$root/node_modules/node/bin/node" "$tree/usr/local/bin/node"
  mkdir -p "$tree/usr/local/lib/node_modules" "$tree/usr/local/etc"
  # Copy this machine's npm. The command `npm` is a link into the package.
  cp -r "$(dirname "$(readlink -f "$(command -v npm)")")/.." "$tree/usr/local/lib/node_modules/npm"
  ln -s ../lib/node_modules/npm/bin/npm-cli.js "$tree/usr/local/bin/npm"
  [[ ! -f $HOME/.npmrc ]] || cp "$HOME/.npmrc" "$tree/usr/local/etc/npmrc"
  cp /etc/ssl/certs/ca-certificates.crt "$tree/etc/ssl/certs/ca-certificates.crt"
  echo "node:x:1000:1000::/:/bin/sh" >>"$tree/etc/passwd"
  echo "node:x:1000:" >>"$tree/etc/group"
  rm -rf "$tree"/var/cache/apt/* "$tree"/var/lib/apt/lists/*
  tar -C "$tree" -c . | "$docker" import \
    --change "ENV NODE_EXTRA_CA_CERTS=/etc/ssl/certs/ca-certificates.crt" --change 'CMD ["node"]' - "$name" >/dev/null
  rm -rf "$tree"
}

down() {
  [[ -f $state/pid ]] || return 0
  local pid
  pid=$(cat "$state/pid")
  # If dockerd has ended, another process may have its id now.
  grep -q dockerd "/proc/$pid/cmdline" 2>/dev/null || return 0
  kill "$pid"
  # Wait until dockerd has ended. It removes its pid file itself.
  for ((i = 0; i < start_seconds * 2; i++)); do
    kill -0 "$pid" 2>/dev/null || return 0
    sleep 0.5
  done
}

case ${1:-} in
  up) up ;;
  image) image "${2:?which image}" ;;
  down) down ;;
  *)
    sed -n '2,9s/^# \{0,1\}//p' "$0"
    exit 2
    ;;
esac
