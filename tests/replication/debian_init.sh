#!/bin/sh
# Does for a Debian disk in User-mode Linux what an initrd and cloud-init would: configures it at the first boot, and
# starts its systemd. The kernel's command line sets the variables in capitals.
set -eu
export PATH=/usr/sbin:/usr/bin:/sbin:/bin LIBMOUNT_FORCE_MOUNT2=always
mount -n -t proc proc /proc
mount -n /dev/ubda /mnt
cd /mnt

# add_service NAME COMMAND
add_service() {
    printf '[Service]\nUser=root\nExecStart=%s\nRestart=always\nRestartSec=2\n' "$2" >"etc/systemd/system/$1.service"
    ln -s "../$1.service" etc/systemd/system/multi-user.target.wants/
}

configure() {
    echo "$NAME" >etc/hostname
    echo "$NAME" | md5sum | cut -c -32 >etc/machine-id
    echo "/dev/ubda / ext4 defaults,noatime 0 0" >etc/fstab
    printf '[Match]\nName=eth0\n[Network]\nAddress=%s/24\nGateway=%s.254\n' "$ADDRESS" "${ADDRESS%.*}" \
        >etc/systemd/network/10-eth0.network
    printf '[Match]\nName=eth1\n[Network]\nAddress=%s/24\n' "$CONTROL" >etc/systemd/network/20-eth1.network
    ln -s /dev/null etc/systemd/network/99-default.link
    rm -r boot/* usr/lib/modules/*
    cp -a "$MODULES/$(uname -r)" usr/lib/modules/
    cp "$PROJECT/tests/replication/shell.py" usr/local/lib/
    add_service test-shell "/usr/bin/python3 -I -S /usr/local/lib/shell.py $CONTROL"
    # init.sh explains these two workarounds for the kernel's drivers.
    echo "vm.min_free_kbytes = 32768" >etc/sysctl.d/uml.conf
    add_service disk-interrupts "/bin/sh -c 'while sleep 2; do dd if=/dev/ubdb of=/dev/null count=1 iflag=direct status=none; done'"
    mkdir host
    sync
}

[ -d host ] || configure
mount -n --move /dev dev
mount -n --move /proc proc
pivot_root . host
exec env -i /sbin/init
