#!/bin/sh
# Prepares the new namespaces of cli.ts, and runs its arguments in them. Their network has no way
# out, and what Kubernetes writes to fixed paths stays in them.
set -eu

if [ $$ -ne 1 ]; then
  echo "isolate.sh must be the first process of new namespaces" >&2
  exit 1
fi

for folder in /run /var/lib /var/log; do
  mount -t tmpfs tmpfs "$folder"
done
# The kubelet sets these parameters, which belong to the whole machine. It gets copies.
for parameter in vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops \
  kernel/keys/root_maxkeys kernel/keys/root_maxbytes; do
  copy=/run/$(basename "$parameter")
  if [ -e "/proc/sys/$parameter" ]; then
    cat "/proc/sys/$parameter" >"$copy"
    mount --bind "$copy" "/proc/sys/$parameter"
  fi
done
# unshare has made all mounts private, so they are shared only within this namespace.
mount --make-rshared /

hostname machine
ip link set lo up
ip link add pods type bridge
# Otherwise the bridge takes the address of one of its ports, and changes it when that pod ends.
ip link set pods address 02:00:00:00:00:01
ip address add 10.244.0.1/24 dev pods
ip link set pods up
# kube-proxy can translate the address of a service only if there is a route to it.
ip route add 10.0.0.0/24 dev pods
# The test finds services as pods do.
echo "nameserver 10.244.0.1" >/run/resolv.conf
resolver=$(readlink -m /etc/resolv.conf)
# A link may lead into one of the folders that are now empty.
[ -e "$resolver" ] || install -D /dev/null "$resolver"
mount --bind /run/resolv.conf "$resolver"

# No `exec`: as the first process, this shell collects the orphans of containerd.
"$@"
exit
