#!/bin/sh
# The application of every generated service. It prints what it does and sees, and reports.py reads that.
#
# $ORACLE is "SERVICE ROLE PORT". A server answers on its port, a worker does not listen, and a step exits.
# $ASK lists the HOST:PORT pairs to connect to.
# The signal URG asks for a report, USR1 writes to every folder, and USR2 is a crash.

IFS=" " read -r service role port <<EOF
$ORACLE
EOF
read -r version </version
cgroup=/sys/fs/cgroup

ask() (
    for address in $ASK "$(hostname):$port"; do
        echo "$address $(nc -w 3 "${address%:*}" "${address##*:}" 2>&1 </dev/null)" &
    done
    wait
)

report() {
    echo "@report"
    printf '==> command <==\n'
    printf '[%s]' "$0" "$@"
    printf '\n==> process <==\n%s\n' "$$"
    head -v -n 200 /version /proc/$$/environ /proc/$$/status /proc/$$/limits /proc/$$/oom_score_adj /proc/$$/mountinfo \
        /proc/sys/kernel/hostname /proc/sys/kernel/domainname /proc/sys/kernel/msgmax /proc/sys/net/core/somaxconn \
        /etc/resolv.conf /dev/shm/hook /dev/shm/check \
        $cgroup/memory/memory.limit_in_bytes $cgroup/memory/memory.soft_limit_in_bytes $cgroup/memory/memory.swappiness \
        $cgroup/memory/memory.memsw.limit_in_bytes $cgroup/cpu/cpu.cfs_quota_us $cgroup/cpu/cpu.cfs_period_us \
        $cgroup/cpu/cpu.shares $cgroup/pids/pids.max $cgroup/devices/devices.list \
        $cgroup/memory.max $cgroup/memory.low $cgroup/memory.swap.max $cgroup/cpu.max $cgroup/cpu.weight $cgroup/pids.max
    printf '\n==> links <==\n'
    stat -c %N /proc/$$/cwd /proc/$$/fd/0 /proc/$$/ns/*
    printf '\n==> files <==\n'
    set -- /scratch/* /state /state/* /mnt/* /mnt/*/* /mnt/*/*/* /var/lib/postgresql/data/* /run/secrets/* /settings*
    stat -L -c '%n %F %a %u:%g' "$@" /dev/extra
    for file; do
        shift
        if [ -f "$file" ]; then set -- "$@" "$file"; fi
    done
    head -v -n 20 "$@"
    if [ "$role" != step ]; then
        printf '\n==> names <==\n'
        ask
    fi
    printf '\n@end\n'
} 2>/dev/null

write() {
    for folder in /scratch /state /mnt/* /var/lib/postgresql/data; do
        echo "$version" >>"$folder/written-by-$service"
    done
    echo "@written"
} 2>/dev/null

stop() {
    if read -r hook 2>/dev/null </dev/shm/farewell; then echo "@pre_stop ran as $hook"; fi
    echo "@stopped by $1"
    exit 0
}

echo "@started"
if [ "$role" = step ]; then
    report "$@"
    exit 0
fi
trap 'report "$@"' URG
trap write USR1
trap 'echo "@crashed"; exit 3' USR2
trap 'stop TERM' TERM
trap 'stop HUP' HUP
if [ "$role" = server ]; then nc -ll -p "$port" -e echo "$service $version" & fi
sleep 1000000 &
echo "@waiting"
while :; do wait; done
