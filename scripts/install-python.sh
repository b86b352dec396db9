#!/usr/bin/env bash
# Installs Python and the tools that check and build client/python into ~/.cache/flotilla/python,
# unless they are there. Prints only the folder with the programs:
#   PATH=$(scripts/install-python.sh):$PATH
set -euo pipefail

home=${XDG_CACHE_HOME:-${HOME:-/var}/.cache}/flotilla/python
# The oldest Python that the client supports. Newer linters have new rules, so they are pinned.
packages=(python=3.11 httpx=0.28 ruff=0.16 mypy=2.3 pytest=9 flit-core=4 pip)

# The list is written last, so an interrupted or outdated installation is replaced.
if [[ $(cat "$home/packages.txt" 2>/dev/null) != "${packages[*]}" ]]; then
  if ! command -v micromamba >/dev/null; then
    echo "Install micromamba, which gets these from conda-forge: ${packages[*]}" >&2
    exit 1
  fi
  echo "Installing ${packages[*]}" >&2
  rm -rf "$home"
  micromamba create -y -q -p "$home" -c conda-forge "${packages[@]}" >&2
  echo "${packages[*]}" >"$home/packages.txt"
fi
echo "$home/bin"
