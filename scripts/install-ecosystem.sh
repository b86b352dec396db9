#!/usr/bin/env bash
# Installs the programs for test/ecosystem and the benchmarks, each into a folder of its own below
# ~/.cache/flotilla/ecosystem. The arguments name the programs. Without arguments, installs all
# of them, and also Patroni, which is a system package and needs root.
set -euo pipefail

home=${XDG_CACHE_HOME:-${HOME:-/var}/.cache}/flotilla/ecosystem
declare -A programs=(
  [etcd]=etcd [opentofu]=tofu [kubernetes-server]=kube-apiserver [kubernetes-client]=kubectl
  [terraform]=terraform [vault]=vault [traefik]=traefik
  [actionlint]=actionlint [kubernetes-helm]=helm [coredns]=coredns [consul]=consul
)

fail() {
  echo "$1" >&2
  exit 1
}

# Flotilla follows etcd 3.5.16, which is the version in Debian 13. Debian 12 and conda-forge have
# 3.4. This unpacks the packages of Debian 13 without changing the system's sources or packages.
install_etcd() {
  local work=$home/etcd/apt mirror
  # shellcheck disable=SC2016
  mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
  [[ -n $mirror ]] || fail "apt knows no mirror of Debian: run apt-get update first"
  mkdir -p "$work/lists/partial" "$work/parts" "$home/etcd/bin"
  echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror trixie main" \
    >"$work/sources.list"
  local apt=(
    apt-get -qq -o "Dir::Etc::SourceList=$work/sources.list" -o "Dir::Etc::SourceParts=$work/parts"
    -o "Dir::State::Lists=$work/lists" -o "Dir::Cache=$work" -o Acquire::Languages=none
    -o Acquire::Retries=3 -o "APT::Sandbox::User=$(id -un)"
  )
  "${apt[@]}" update
  (cd "$work" && "${apt[@]}" download etcd-server etcd-client)
  for package in "$work"/*.deb; do
    dpkg-deb --extract "$package" "$work/files"
  done
  mv "$work/files/usr/bin/etcdctl" "$work/files/usr/bin/etcd" "$home/etcd/bin"
  rm -rf "$work"
}

install_patroni() {
  if ! command -v patroni >/dev/null || ! compgen -G '/usr/lib/postgresql/*/bin/initdb' >/dev/null; then
    echo "Installing patroni"
    # RUNLEVEL=1 keeps the packages from starting their services.
    DEBIAN_FRONTEND=noninteractive RUNLEVEL=1 apt-get -o DPkg::Lock::Timeout=300 \
      install -y -qq --no-install-recommends patroni python3-etcd postgresql >/dev/null
  fi
}

(($# > 0)) || set -- "${!programs[@]}" patroni
for name in "$@"; do
  if [[ $name == patroni ]]; then
    install_patroni
  elif [[ -z $name || -z ${programs[$name]:-} ]]; then
    fail "there is no program $name; programs: ${!programs[*]} patroni"
  elif [[ ! -x $home/$name/bin/${programs[$name]} ]]; then
    echo "Installing $name"
    rm -rf "${home:?}/$name"
    if [[ $name == etcd ]]; then
      install_etcd
    else
      command -v micromamba >/dev/null || fail "Install micromamba, which gets $name from conda-forge"
      micromamba create -y -q -p "$home/$name" -c conda-forge "$name" >/dev/null
    fi
  fi
done
