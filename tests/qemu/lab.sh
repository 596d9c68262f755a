#!/bin/sh
# Runs a command that creates a lab, in the VM of stock_kernel.py, whose root is the host's and read-only.
set -eu
mkdir -p /dev/shm /dev/pts /run/lock
mount -t devpts devpts /dev/pts
mount -t cgroup2 cgroup2 /sys/fs/cgroup
for directory in /dev/shm /var/lib /var/log /usr/local/sbin; do mount -t tmpfs tmpfs $directory; done
cp /run/modprobe /usr/local/sbin
# Each node copies /etc, which is slow to read from the host.
cp -a /etc /run/etc
mount --bind /run/etc /etc
# The Engine enables forwarding only in its own namespace. New namespaces inherit this one's setting.
sysctl -qw net.ipv4.ip_forward=1
# An Engine waits only 15 s for its containerd, whose first start is slower: its code has to be read and translated.
containerd >/run/containerd.log 2>&1 &
until grep -q 'successfully booted' /run/containerd.log; do
    kill -0 $! || { cat /run/containerd.log; exit 1; }
    sleep 1
done
kill $!
exec "$@"
