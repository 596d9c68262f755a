#!/bin/sh
# The first process of a node in User-mode Linux. The kernel's command line sets the variables in capitals.
export PATH=/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/run TMPDIR=/run/tmp PYTHONDONTWRITEBYTECODE=1
# Linux 6.12 takes the directory of a hostfs only through the older system call.
export LIBMOUNT_FORCE_MOUNT2=always
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mkdir -p /dev/shm /dev/pts
mount -t devpts devpts /dev/pts
for directory in /run /media /dev/shm /usr/local/sbin; do mount -t tmpfs -o mode=755 tmpfs $directory; done
chmod 1777 /dev/shm
mkdir -p /run/lock /run/tmp /run/out /run/etc/upper /run/etc/work /run/uml/lib
mount -t hostfs none /run/out -o "$OUT"
mount --make-rshared /

ln -s "$MODULES" /run/uml/lib/modules
printf '#!/bin/sh\nexec /sbin/modprobe -d /run/uml "$@"\n' >/usr/local/sbin/modprobe
printf '#!/bin/sh\nexec /sbin/modinfo -b /run/uml "$@"\n' >/usr/local/sbin/modinfo
# In the folder of an older swarmpy, that one runs, with an older Python if it needs one.
printf '#!/bin/sh\n[ ! -x with-old-python ] || exec ./with-old-python %s -m swarmpy "$@"\nexec %s -m swarmpy "$@"\n' \
    "$PYTHON" "$PYTHON" >/usr/local/sbin/swarmpy
chmod 755 /usr/local/sbin/*
echo /usr/local/sbin/modprobe >/proc/sys/kernel/modprobe
modprobe -a overlay ipv6 bridge br_netfilter veth vxlan nf_tables nf_conntrack_netlink ip_vs ip_vs_rr ip_vs_wrr
# Through the device mapper, a test can make the disk hang below its file system.
modprobe dm-mod
dmsetup --noudevsync create disk --table "0 $(blockdev --getsz /dev/ubda) linear /dev/ubda 0"
mount /dev/dm-0 /var/lib || exit
mount -t overlay overlay -o lowerdir=/etc,upperdir=/run/etc/upper,workdir=/run/etc/work /etc || exit
for program in iptables ip6tables; do
    for suffix in "" -save -restore; do ln -sf /usr/sbin/$program-legacy$suffix /etc/alternatives/$program$suffix; done
done

hostname "$NAME"
rm -rf /etc/machine-id /etc/resolv.conf /etc/docker
echo "$NAME" | md5sum | cut -c -32 >/etc/machine-id
echo "nameserver 127.0.0.1" >/etc/resolv.conf
# When UML's network driver gets no buffer for a packet, it writes the packet over unrelated kernel memory.
# So the reserve for interrupts must exceed what DRBD's TCP windows let in while nothing can be reclaimed.
echo 32768 >/proc/sys/vm/min_free_kbytes
ip link set lo up
ip address add "$ADDRESS/24" dev eth0
ip address add "$CONTROL/24" dev eth1
ip link set eth0 up
ip link set eth1 up
ip route add default via "${ADDRESS%.*}.254"

# UML's disk driver can miss an interrupt while its queue is full, and then waits until another disk raises one.
while true; do
    sleep 2
    dd if=/dev/ubdb of=/dev/null count=1 iflag=direct status=none
done &

cd "$PROJECT" || exit
while true; do
    dockerd --storage-driver overlay2 --live-restore --userland-proxy=false >>/run/out/engine.log 2>&1
    while [ -e /run/engine.stopped ]; do sleep 1; done
    sleep 1
done &
while true; do
    cd /run/out/release 2>/dev/null || cd "$PROJECT" || exit # a test may link an older swarmpy there
    # shellcheck disable=SC2016 # the inner shell's own ID
    sh -c 'echo $$ >/run/daemon.pid; exec swarmpy daemon' >>/run/out/daemon.log 2>&1
    while [ -e /run/daemon.stopped ]; do sleep 1; done
    sleep 1
done &
"$PYTHON" -I -S tests/replication/shell.py "$CONTROL" &
while true; do wait; done
