#!/usr/bin/env bash
# Provisions a machine of the Vagrant lab: hostname, swarmpy, and the sample service's image. Safe to repeat.
#
#   install.sh HOSTNAME BALANCER
#   install.sh HOSTNAME              a bare machine: only the hostname
set -euo pipefail
name=$1 balancer=${2:-}
user=${SUDO_USER:-vagrant}
IMAGE=localhost/whoami:1

# Before the Engine starts: the node is known by the hostname that the Engine reports.
if [ "$(hostname)" != "$name" ]; then
    echo "127.0.1.1 $name" >>/etc/hosts
    echo "$name" >/etc/hostname
    hostname "$name"
fi
[ -n "$balancer" ] || exit 0

[ -e /etc/default/swarmpy ] || echo "SWARMPY_OPTS=\"--balancer $balancer\"" >/etc/default/swarmpy
bash /vagrant/deploy/install.sh

usermod -aG docker "$user"
runuser -u "$user" -- docker context use swarmpy >/dev/null 2>&1

# Built here from Debian's busybox, so that the lab needs no registry.
if ! docker image inspect "$IMAGE" >/dev/null 2>&1; then
    echo "==> Building the sample image $IMAGE"
    DEBIAN_FRONTEND=noninteractive apt-get install -qq -y --no-install-recommends curl >/dev/null
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    # Unpacked, not installed: installing it would rebuild the initramfs.
    DEBIAN_FRONTEND=noninteractive apt-get install -qq -y --download-only --reinstall busybox-static >/dev/null
    packages=(/var/cache/apt/archives/busybox-static_*.deb)
    dpkg-deb --extract "${packages[0]}" "$work/package"
    root=$work/root
    mkdir -p "$root"/{bin,tmp,www}
    find "$work/package" -path '*/bin/busybox' -exec cp {} "$root/bin/" \;
    chroot "$root" /bin/busybox --install -s /bin
    cat >"$root/bin/whoami-server" <<'END'
#!/bin/sh
hostname >/www/index.html
trap 'exit 0' TERM
httpd -f -p 80 -h /www &
wait
END
    chmod 755 "$root/bin/whoami-server"
    tar -C "$root" -cf - . | docker import --change 'CMD ["/bin/whoami-server"]' - "$IMAGE" >/dev/null
fi
