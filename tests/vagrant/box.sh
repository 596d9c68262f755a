#!/bin/sh
# Builds a Vagrant box for libvirt from Debian packages. box.py runs it as root in its own mount and PID namespace.
#
#   box.sh FOLDER MIRROR PACKAGES OLD_KERNEL_DEB SSH_PUBLIC_KEY
#
# Like a public box, it has neither Docker nor Python's venv module. The test's machines have no way to the
# internet, so what provisioning installs is in apt's cache and in the folder PACKAGES, from tests/offline.py.
set -eu
folder=$1 mirror=$2 offline=$3 old_kernel=$4 public_key=$5
root="$folder/root"
say() { echo "box: $*"; }
in_root() { env -i LC_ALL=C HOME=/root PATH=/usr/sbin:/usr/bin:/sbin:/bin chroot "$root" "$@"; }
quietly() { "$@" >"$folder/log" 2>&1 || { tail -n 20 "$folder/log"; exit 1; }; }

say "installing Debian 12"
packages=systemd-sysv,udev,dbus,openssh-server,sudo,rsync,ifupdown,isc-dhcp-client,iproute2,procps,python3
packages=$packages,initramfs-tools,kmod,zstd,ipvsadm,ca-certificates,netbase
quietly debootstrap --variant=minbase --include="$packages" bookworm "$root" "$mirror"
mount -t proc proc "$root/proc"

say "installing its kernel, and Debian 11's"
echo 'MODULES=list' >"$root/etc/initramfs-tools/conf.d/box"
printf 'virtio_pci\nvirtio_blk\nvirtio_net\next4\ncrc32c_generic\n' >>"$root/etc/initramfs-tools/modules"
printf 'force-unsafe-io\npath-exclude=/usr/share/doc/*\npath-exclude=/usr/share/man/*\n' >"$root/etc/dpkg/dpkg.cfg.d/box"
cp "$old_kernel" "$root/tmp/old-kernel.deb"
quietly in_root apt-get update
quietly in_root apt-get install -y --no-install-recommends linux-image-amd64 /tmp/old-kernel.deb
rm "$root/tmp/old-kernel.deb"
cp "$root"/boot/vmlinuz-6.* "$folder/kernel"
cp "$root"/boot/initrd.img-6.* "$folder/initrd"
cp "$root"/boot/vmlinuz-5.10.* "$folder/kernel-5.10"
cp "$root"/boot/initrd.img-5.10.* "$folder/initrd-5.10"

say "filling the package caches"
in_root apt-get clean
quietly in_root apt-get install -y --no-install-recommends --download-only \
    docker.io apparmor iptables libnftables1 rsync drbd-utils e2fsprogs restic rclone haproxy git git-lfs python3-venv \
    busybox-static curl keepalived
echo 'Acquire::Retries "0";' >"$root/etc/apt/apt.conf.d/box"
cp -r "$offline/wheels" "$offline/conda" "$root/var/cache/"
mkdir "$root/opt/swarmpy"
echo PYTHON_CHANNEL=/var/cache/conda >"$root/opt/swarmpy/python-source"
# Compiling all modules ahead of their use takes minutes under emulation.
printf '[global]\nno-index = true\nfind-links = /var/cache/wheels\n[install]\ncompile = false\n' >"$root/etc/pip.conf"

say "configuring it"
echo box >"$root/etc/hostname"
printf '127.0.0.1 localhost\n127.0.1.1 box\n' >"$root/etc/hosts"
: >"$root/etc/resolv.conf"
: >"$root/etc/machine-id"
echo '/dev/vda / ext4 defaults,noatime 0 0' >"$root/etc/fstab"
printf 'auto lo\niface lo inet loopback\n\nallow-hotplug eth0\niface eth0 inet dhcp\n' >"$root/etc/network/interfaces"
in_root systemctl mask --quiet apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer e2scrub_all.timer \
    e2scrub_reap.service fstrim.timer getty-static.service getty@tty1.service serial-getty@ttyS0.service
printf 'UseDNS no\nKexAlgorithms curve25519-sha256,ecdh-sha2-nistp256\n' >"$root/etc/ssh/sshd_config.d/box.conf"
in_root useradd --create-home --shell /bin/bash vagrant
echo 'vagrant ALL=(ALL) NOPASSWD: ALL' >"$root/etc/sudoers.d/vagrant"
install -D -m 600 "$public_key" "$root/home/vagrant/.ssh/authorized_keys"
in_root chown -R vagrant:vagrant /home/vagrant
umount "$root/proc"

say "packing the disk"
truncate -s 8G "$folder/disk"
mke2fs -q -t ext4 -m 0 -E lazy_itable_init=0,lazy_journal_init=0 -d "$root" "$folder/disk"
qemu-img convert -O qcow2 "$folder/disk" "$folder/box.img"
echo '{"provider": "libvirt", "format": "qcow2", "virtual_size": 8}' >"$folder/metadata.json"
tar -C "$folder" -cf "$folder/debian.box" metadata.json box.img
rm -rf "$root" "$folder/disk" "$folder/box.img" "$folder/metadata.json" "$folder/log"
