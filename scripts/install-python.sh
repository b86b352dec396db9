#!/usr/bin/env bash
# Installs Python and the tools that check and build client/python into ~/.cache/flotilla/python,
# unless they are there. Prints only the folder with the programs:
#   PATH=$(scripts/install-python.sh):$PATH
# With the argument `full`, it also installs two versions of Python with gunicorn and uvicorn.
set -euo pipefail

cache=${XDG_CACHE_HOME:-${HOME:-/var}/.cache}/flotilla

# The list is written last, so an interrupted or outdated installation is replaced.
provide() {
  local home=$cache/$1 packages=("${@:2}")
  [[ $(cat "$home/packages.txt" 2>/dev/null) != "${packages[*]}" ]] || return 0
  if ! command -v micromamba >/dev/null; then
    echo "Install micromamba, which gets these from conda-forge: ${packages[*]}" >&2
    exit 1
  fi
  echo "Installing ${packages[*]}" >&2
  rm -rf "$home"
  micromamba create -y -q -p "$home" -c conda-forge "${packages[@]}" >&2
  echo "${packages[*]}" >"$home/packages.txt"
}

# The oldest Python that the client supports. Newer linters have new rules, so they are pinned.
provide python python=3.11 httpx=0.28 ruff=0.16 mypy=2.3 pytest=9 flit-core=4 pip \
  gevent freezegun time-machine
if [[ ${1:-} == full ]]; then
  applications=(httpx=0.28 pytest=9 flit-core=4 pip gunicorn uvicorn)
  provide python-3.11-apps python=3.11 "${applications[@]}"
  provide python-3.13 python=3.13 "${applications[@]}"
fi
echo "$cache/python/bin"
