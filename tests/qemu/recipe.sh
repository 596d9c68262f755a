#!/bin/sh
# Builds the Debian disk for `python -m tests.qemu`: kernel, systemd, Docker, and Python with the locked
# packages. image.py runs it as root in private mount and PID namespaces, so that it leaves nothing behind.
#
#   recipe.sh FOLDER MIRROR SUITE PACKAGES KIND   writes disk, kernel, initrd, key and key.pub to FOLDER
#
# KIND is `ready` or `bare`. A bare disk has neither Docker nor the Python packages. The VM has no way to the
# internet, so what the installer needs is in apt's cache and in the folder PACKAGES, from tests/offline.py.
set -eu
folder=$1 mirror=$2 suite=$3 offline=$4 kind=$5
root="$folder/root"
say() { echo "image: $*"; }

say "fetching Debian $suite"
packages=systemd-sysv,udev,dbus,openssh-server,linux-image-amd64,initramfs-tools,kmod,zstd
packages=$packages,python3,iproute2,iputils-ping,procps,tcpdump,curl,busybox-static
if [ "$kind" = ready ]; then
    packages=$packages,docker.io,docker-registry,pebble,iptables,nftables,libnftables1,ipvsadm,python3-venv,ca-certificates
else
    packages=$packages,sudo,ca-certificates
fi
debootstrap --variant=minbase --include="$packages" "$suite" "$root" "$mirror" >"$folder/debootstrap.log" 2>&1 ||
    { tail -n 20 "$folder/debootstrap.log"; exit 1; }

say "configuring it"
mount -t proc proc "$root/proc"
in_root() { env -i LC_ALL=C HOME=/root PATH=/usr/sbin:/usr/bin:/sbin:/bin chroot "$root" "$@"; }
if [ "$kind" = bare ]; then
    # Before the host's name resolution is replaced.
    in_root apt-get clean
    { in_root apt-get update && in_root apt-get install -y --no-install-recommends --download-only docker.io \
        docker-cli docker-buildx iptables libnftables1 rsync drbd-utils e2fsprogs restic rclone haproxy git git-lfs \
        keepalived wireguard-go python3-venv; } \
        >"$folder/apt.log" 2>&1 || { tail -n 20 "$folder/apt.log"; exit 1; }
    echo 'Acquire::Retries "0";' >"$root/etc/apt/apt.conf.d/machine"
    printf 'force-unsafe-io\npath-exclude=/usr/share/doc/*\npath-exclude=/usr/share/man/*\n' \
        >"$root/etc/dpkg/dpkg.cfg.d/machine"
    : >"$root/etc/machine-id"
fi
echo swarmpy-qemu >"$root/etc/hostname"
echo '127.0.0.1 localhost swarmpy-qemu' >"$root/etc/hosts"
echo 'nameserver 127.0.0.1' >"$root/etc/resolv.conf"
printf '/dev/vda / ext4 defaults,noatime 0 0\n' >"$root/etc/fstab"
cat >"$root/etc/systemd/network/10-eth0.network" <<'END'
[Match]
Name=eth0
[Network]
Address=10.0.2.15/24
Gateway=10.0.2.2
LinkLocalAddressing=no
IPv6AcceptRA=no
END
# Start only networking and ssh at boot: the tests start the Engine themselves, and emulation is slow.
in_root systemctl enable --quiet systemd-networkd.service
in_root systemctl mask --quiet apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer e2scrub_all.timer \
    e2scrub_reap.service fstrim.timer systemd-timesyncd.service getty@tty1.service serial-getty@ttyS0.service
printf 'UseDNS no\nUsePAM no\nPermitRootLogin prohibit-password\n' >"$root/etc/ssh/sshd_config.d/machine.conf"
rm -f "$folder/key" "$folder/key.pub"
ssh-keygen -q -t ed25519 -N '' -C swarmpy-qemu -f "$folder/key"
install -d -m 700 "$root/root/.ssh"
install -m 600 "$folder/key.pub" "$root/root/.ssh/authorized_keys"
echo 'MODULES=list' >"$root/etc/initramfs-tools/conf.d/machine"
printf 'virtio_pci\nvirtio_blk\nvirtio_net\next4\n' >>"$root/etc/initramfs-tools/modules"
in_root update-initramfs -u >/dev/null 2>&1

cp -r "$offline/wheels" "$offline/conda" "$root/var/cache/"
# Compiling all modules ahead of their use takes minutes under emulation.
printf '[global]\nno-index = true\nfind-links = /var/cache/wheels\n[install]\ncompile = false\n' >"$root/etc/pip.conf"
if [ "$kind" = bare ]; then
    mkdir "$root/opt/swarmpy"
    echo PYTHON_CHANNEL=/var/cache/conda >"$root/opt/swarmpy/python-source"
else
    in_root systemctl disable --quiet docker.service docker.socket containerd.service docker-registry.service
    say "installing Python and the locked packages"
    project=$(dirname "$0")/../..
    cp "$project/deploy/private_python.py" "$project/deploy/python.lock" "$root/var/cache/conda/"
    # Their hashes were checked when they were fetched.
    sed -nE 's/^([a-z0-9._-]+==[^\\]+).*/\1/p' "$project/requirements.lock" >"$root/var/cache/wheels/pins"
    in_root sh -ec 'python3 /var/cache/conda/private_python.py install --channel /var/cache/conda /opt/python
        /opt/python/bin/python3 -m venv /opt/venv
        /opt/venv/bin/python -m pip install --compile --disable-pip-version-check -r /var/cache/wheels/pins' \
        >"$folder/pip.log" 2>&1 || { tail -n 20 "$folder/pip.log"; exit 1; }
    rm -rf "$root"/var/cache/wheels "$root"/var/cache/conda "$root"/var/cache/apt/archives/*.deb "$root"/var/lib/apt/lists/*
fi
umount "$root/proc"

say "packing the disk"
cp "$root"/boot/vmlinuz-* "$folder/kernel"
cp "$root"/boot/initrd.img-* "$folder/initrd"
truncate -s 8G "$folder/disk"
mke2fs -q -t ext4 -L swarmpy -m 0 -E lazy_itable_init=1 -d "$root" "$folder/disk"
rm -rf "$root"
