#!/usr/bin/env bash
# Starts a libvirtd that keeps all its files in SCRATCH, then runs COMMAND. It must be the first process of new
# network, mount and PID namespaces: see __main__.py.
#
#   libvirt.sh SCRATCH kvm|qemu COMMAND...
set -euo pipefail
scratch=$1 driver=$2
shift 2
export PATH="$PATH:/usr/sbin:/sbin"
[ $$ = 1 ] || { echo "libvirt.sh: run \`make test-vagrant\` instead" >&2 && exit 2; }

ip link set lo up
mount -t sysfs sysfs /sys
mount -t tmpfs tmpfs /run
# Writes below these go to SCRATCH, so the machine's own libvirt configuration and accounts stay as they are.
for folder in etc var/lib var/log var/cache; do
    mkdir -p "$scratch/upper/$folder" "$scratch/work/$folder"
    mount -t overlay overlay -o "lowerdir=/$folder,upperdir=$scratch/upper/$folder,workdir=$scratch/work/$folder" "/$folder"
done
rm -rf /etc/libvirt/{qemu,storage} /var/lib/libvirt
mkdir -p /etc/libvirt /var/log/libvirt "$scratch/pool"
if [ "$driver" = qemu ] && [ -e /dev/kvm ]; then mount --bind /dev/null /dev/kvm; fi
getent passwd libvirt-qemu >/dev/null || useradd --system --user-group libvirt-qemu

cat >/etc/libvirt/qemu.conf <<END
user = "root"
group = "root"
security_driver = "none"
dynamic_ownership = 0
cgroup_controllers = []
namespaces = []
stdio_handler = "file"
END
printf 'auth_unix_ro = "none"\nauth_unix_rw = "none"\nunix_sock_group = "root"\n' >/etc/libvirt/libvirtd.conf
libvirtd --daemon
virsh -q -c qemu:///system pool-create-as default dir --target "$scratch/pool"

# Not exec: the first process has to reap the machines' processes when they end.
"$@"
