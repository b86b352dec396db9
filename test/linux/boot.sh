#!/bin/bash
# Boots one machine of machines.ts, again after each reboot, until the standard input closes. As the
# first process of new namespaces, it takes all processes and mounts with it when it ends.
#
#   boot.sh NAME BASE FOLDER CGROUP NETWORK REPOSITORY
set -euo pipefail
name=$1 base=$2 folder=$3 cgroup=$4 network=$5 repository=$6

if [[ $$ -ne 1 ]]; then
  echo "boot.sh must be the first process of new namespaces" >&2
  exit 1
fi

echo 0 >"$cgroup/cgroup.procs"
# The machine gets only version 2 of cgroups, also on a host that has both.
mount --bind "$(findmnt --first-only --noheadings --types cgroup2 --output TARGET)" /sys/fs/cgroup
mount -t tmpfs tmpfs /run
touch /run/network
mount --bind "$network" /run/network
# The ids in /proc must be those of the new namespace.
mount -t proc proc /proc
mkdir "$folder"/{work,root,disk}
mount -t overlay overlay -o "lowerdir=$base,upperdir=$folder/files,workdir=$folder/work" "$folder/root"
chroot "$folder/root" useradd --uid 1000 --home-dir /opt/admin admin

boot() {
  # A boot needs a cgroup without children. The last one has left its own behind.
  local own=/sys/fs/cgroup$(sed -n 's/^0:://p' /proc/self/cgroup)/boot-$1
  mkdir "$own"
  (
    echo 0 >"$own/cgroup.procs"
    exec systemd-nspawn -q --boot --directory="$folder/root" --machine="$name" --register=no \
      --keep-unit --network-namespace-path=/run/network --console=read-only --link-journal=no \
      --resolv-conf=off --timezone=off --settings=no \
      --bind="$folder/home:/opt/admin" --bind="$folder/disk:/mnt/disk" \
      --bind-ro="$repository:/opt/repository"
  )
}

# systemd-nspawn ends with 133 if the machine reboots.
for ((count = 1; ; count++)); do
  boot "$count" || [[ $? -eq 133 ]] || break
done </dev/null &
cat >/dev/null
