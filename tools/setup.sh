#!/usr/bin/env bash
# Makes a fresh checkout ready: system packages that the lab needs, a virtual environment in .venv with the
# locked dependencies, and swarmpy itself (editable). Running it again when all is there takes no time.
# With the word `qemu` it installs instead what `python -m tests.qemu` needs beside that: a virtual machine. With
# `bench` it installs all of the above and what `python -m tests.bench` and `python -m tests.faults` need: whom we are
# compared with, charts, and what slows disks and moves clocks. With `test` it adds Vagrant, shellcheck, Redis,
# PostgreSQL, Traefik, Chromium, Prometheus, OpenSSH, Debian 13's Engine and the base images of tests/applications,
# with `vagrant` libvirt and QEMU, and with `replication` what builds kernel modules.
# With `docs` it installs only .venv, and in it what builds the documentation site. `dist` adds what builds the wheel.
# With `quick` or `test` it adds the docker CLI that the tests compare with. With `debootstrap` it installs only that.
#
# What belongs here: installing. What does not: running anything of swarmpy.
set -euo pipefail
cd "$(dirname "$0")/.."
# One at a time: `make demo` and `make test`, begun together in a fresh checkout, would make one .venv twice.
if [ -z "${SWARMPY_SETUP:-}" ] && command -v flock >/dev/null; then
    SWARMPY_SETUP=locked exec flock --close tools/setup.sh tools/setup.sh "$@"
fi
PATH="$PATH:/usr/sbin:/sbin"

say() { printf 'setup: %s\n' "$*"; }
warn() { printf 'setup: %s\n' "$*" >&2; }
has() { command -v "$1" >/dev/null 2>&1; }

# ---------------------------------------------------------------- system packages (Debian, Ubuntu)

# A program is asked for, not its package: an Engine from elsewhere (docker-ce, say) is as good.
missing_packages() {
    local pair
    for pair in dockerd:docker.io docker:docker-cli containerd:containerd runc:runc docker-registry:docker-registry \
        ip:iproute2 nft:nftables iptables:iptables modprobe:kmod \
        pebble:pebble curl:curl nsenter:util-linux setsid:util-linux ps:procps; do
        has "${pair%%:*}" || echo "${pair##*:}"
    done
    # a kernel of its own for tests; only Debian has it (Ubuntu does not), for this machine type
    if [ "$(uname -m)" = x86_64 ] && grep -qx ID=debian /etc/os-release; then has linux.uml || echo user-mode-linux; fi
    has mkfs.ext4 || echo e2fsprogs # its power is cut while it writes to a disk of its own
    # It needs a helper on processors with AMX: tests/uml/registers.c
    if grep -qw amx_tile /proc/cpuinfo; then has cc || printf '%s\n' gcc libc6-dev; fi
    static_busybox || echo busybox-static
    has rsync || echo rsync
    has drbdsetup || echo drbd-utils
    has restic || echo restic
    has rclone || echo rclone
    has haproxy || echo haproxy
    has keepalived || echo keepalived
    has wireguard-go || echo wireguard-go
    has_library libnftables.so.1 || echo libnftables1
    if grep -qs Y /sys/module/apparmor/parameters/enabled && ! has apparmor_parser; then
        echo apparmor
    fi
}

# For machines with a kernel of their own, which few need: 25 MB that `make setup` leaves out.
missing_for_qemu() {
    local pair
    for pair in qemu-system-x86_64:qemu-system-x86 debootstrap:debootstrap mke2fs:e2fsprogs \
        ssh:openssh-client ssh-keygen:openssh-client; do
        has "${pair%%:*}" || echo "${pair##*:}"
    done
}

missing_for_root() {
    has debootstrap || echo debootstrap
}

# A library is asked for by its name too. ldconfig knows where this machine keeps libraries.
has_library() {
    ldconfig -p 2>/dev/null | grep "^[[:space:]]*$1 " >/dev/null
}

# A dynamic busybox cannot run in an image that holds nothing else. ldd fails on a static program.
static_busybox() {
    has busybox && ! ldd "$(command -v busybox)" >/dev/null 2>&1
}

OURS="by swarmpy's tools/setup.sh, for the time of an installation"

as_root() {
    if [ "$(id -u)" = 0 ]; then
        "$@"
    else
        sudo -n "$@"
    fi
}

can_install() {
    has apt-get && { [ "$(id -u)" = 0 ] || { has sudo && sudo -n true 2>/dev/null; }; }
}

# A new machine often installs its first updates by itself at the same time: that is waited for, here and below.
refresh_lists() {
    local tries=100 words
    while words=$(as_root env LC_ALL=C apt-get update -qq 2>&1 || true) && [[ $words == *"Could not get lock"* ]]; do
        if ((--tries == 0)); then break; fi
        sleep 5
    done
    if [ -n "$words" ]; then printf '%s\n' "$words" | sed 's/^/setup:   /'; fi
}

# Of the packages named, those that this distribution has: apt-get installs none at all where it does not know one.
known_packages() {
    local package
    for package in "$@"; do
        if apt-cache show "$package" >/dev/null 2>&1; then printf '%s ' "$package"; fi
    done
}

# Appends apt's output to the log. Shows the step that it has reached: on a terminal in one line, else every 10 seconds.
log_with_progress() {
    local line shown=$SECONDS
    while IFS= read -r line; do
        printf '%s\n' "$line" >&3
        case "$line" in
        Get:*) line="Downloading package ${line%% *}" && line=${line/Get:/} ;;
        "Waiting for cache lock"*) line="Waiting for another package manager to finish" ;;
        "Unpacking "* | "Setting up "*) line=${line%% (*} ;;
        *) continue ;;
        esac
        if [ -t 1 ]; then
            printf '\r\033[Ksetup:   %.60s' "$line"
        elif ((SECONDS - shown >= 10)); then
            say "  $line"
            shown=$SECONDS
        fi
    done 3>>"$1"
    if [ -t 1 ]; then printf '\r\033[K'; fi
}

# Debian starts and enables what it installs. The lab runs its own engines and registry, so nothing that is
# installed here needs to run on this machine by itself.
apt_install() {
    local policy=/usr/sbin/policy-rc.d log=build/setup.log blocked="" package status=0
    local no_database=/etc/postgresql-common/createcluster.d/swarmpy-setup.conf
    if grep -qs "$OURS" "$policy"; then as_root rm -f "$policy"; fi # a setup was killed in the middle
    if [ ! -e "$policy" ]; then
        blocked=1
        # Also where this is interrupted: left behind, it would keep every package's services from starting for good.
        # shellcheck disable=SC2064 # the name is of this function
        trap "as_root rm -f '$policy'" EXIT
        printf '#!/bin/sh\n# %s\nexit 101\n' "$OURS" | as_root tee "$policy" >/dev/null
        as_root chmod 755 "$policy"
    fi
    # The package would create a database, and start it at every boot.
    if [[ " $* " == *" postgresql "* ]]; then
        echo "create_main_cluster = false" | as_root install -D -m 644 /dev/stdin "$no_database"
    fi
    refresh_lists
    mkdir -p "$(dirname "$log")"
    say "  apt's output goes to $log"
    # shellcheck disable=SC2046 # package names are words
    as_root env LC_ALL=C DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
        -o DPkg::Lock::Timeout=600 $(known_packages "$@") </dev/null 2>&1 | log_with_progress "$log" || status=1
    if [ "$status" != 0 ]; then
        warn "apt-get failed. The end of $log:"
        tail -n 20 "$log" | sed 's/^/setup:   /' >&2
    fi
    as_root rm -f "$no_database"
    if [ -n "$blocked" ]; then
        as_root rm -f "$policy" && trap - EXIT
    fi
    if has systemctl; then
        for package in "$@"; do
            case "$package" in
            docker.io) as_root systemctl disable --quiet docker.service docker.socket || true ;;
            docker-registry) as_root systemctl disable --quiet docker-registry.service || true ;;
            keepalived) as_root systemctl disable --quiet keepalived.service || true ;;
            etcd-server) as_root systemctl disable --quiet etcd.service || true ;;
            prometheus) as_root systemctl disable --quiet prometheus.service || true ;;
            openssh-server) as_root systemctl disable --quiet ssh.service ssh.socket || true ;;
            bind9) as_root systemctl disable --quiet named.service || true ;;
            pdns-server) as_root systemctl disable --quiet pdns.service || true ;;
            nginx-light) as_root systemctl disable --quiet nginx.service || true ;;
            esac
        done
    fi
    return "$status"
}

missing_for_test() {
    missing_packages
    has shellcheck || echo shellcheck
    has npm || echo npm # downloads Vite
    perl -MLocale::TextDomain -MModule::Find -MProc::ProcessTable -MSort::Naturally -MTerm::ReadKey -e 1 2>/dev/null ||
        printf '%s\n' lib{intl,module-find,proc-processtable,sort-naturally,term-readkey}-perl # for needrestart
    compgen -G '/usr/lib/postgresql/*/bin/postgres' >/dev/null || echo postgresql
    has redis-check-rdb || echo redis-tools # it is the server under another name, without a service
    has chromium || printf '%s\n' chromium fonts-inter
    has promtool || printf '%s\n' prometheus promtool # one package in Debian 12, two in later releases
    has ssh || echo openssh-client
    has sshd || echo openssh-server
    has named || echo bind9
    has pdns_server || printf '%s\n' pdns-server pdns-backend-sqlite3
    has sudo || echo sudo
    has systemd-run || echo systemd # runs only in a VM
    has wirefilter || echo vde2
    has tcpdump || echo tcpdump
    has mkfs.xfs || echo xfsprogs
    has mkfs.btrfs || echo btrfs-progs
    if [ "$(uname -m)" = x86_64 ]; then has qemu-system-x86_64 || echo qemu-system-x86; fi # IPVS with nftables
    has vagrant || printf '%s\n' vagrant vagrant-libvirt
}

missing_for_vagrant() {
    local pair
    missing_for_qemu
    for pair in libvirtd:libvirt-daemon libvirtd:libvirt-daemon-driver-qemu virsh:libvirt-clients \
        dnsmasq:dnsmasq-base qemu-img:qemu-utils rsync:rsync; do
        has "${pair%%:*}" || echo "${pair##*:}"
    done
}

# They build kernel modules for User-mode Linux (tests/uml/netfilter.py), and make its disks hang.
missing_for_replication() {
    local pair
    for pair in cc:gcc cc:libc6-dev make:make flex:flex bison:bison bc:bc xz:xz-utils dmsetup:dmsetup; do
        has "${pair%%:*}" || echo "${pair##*:}"
    done
}

# $1: the function that names what is missing.
install_packages() {
    local wanted
    wanted=$("$1" | sort -u | tr '\n' ' ')
    if [ -z "$wanted" ]; then return 0; fi
    if ! can_install; then
        warn "the lab needs these packages, and they cannot be installed here (not root, or no apt-get): $wanted"
        warn "  without them all but the lab and its tests works; as root: apt-get install $wanted"
        return 0
    fi
    say "installing $wanted(installed, but not started: the lab runs its own)"
    # shellcheck disable=SC2086 # package names are words
    apt_install $wanted || true
    wanted=$("$1" | sort -u | tr '\n' ' ')
    if [ -n "$wanted" ]; then
        warn "these could not be installed, or this distribution does not have them: $wanted"
        warn "  what needs them will say so"
    fi
}

missing_for_bench() {
    local pair
    for pair in etcd:etcd-server nginx:nginx-light dnsperf:dnsperf dnsmasq:dnsmasq-base strace:strace faketime:faketime \
        nc.openbsd:netcat-openbsd wrk:wrk wg:wireguard-tools; do
        has "${pair%%:*}" || echo "${pair##*:}"
    done
}

# $1: the function that names what is missing, $2: who needs it.
install_or_fail() {
    local wanted
    wanted=$("$1" | sort -u | tr '\n' ' ')
    if [ -z "$wanted" ]; then return 0; fi
    if ! can_install; then
        warn "$2 need these packages, and they cannot be installed here (not root, or no apt-get):"
        warn "  as root: apt-get install --no-install-recommends $wanted"
        exit 1
    fi
    say "installing $wanted"
    # shellcheck disable=SC2086 # package names are words
    apt_install $wanted || true
    wanted=$("$1" | sort -u | tr '\n' ' ')
    if [ -n "$wanted" ]; then
        warn "these could not be installed, or this distribution does not have them: $wanted"
        exit 1
    fi
}

# ---------------------------------------------------------------- Python

# 3.11 or newer, able to make a virtual environment with pip inside, and built with the calls of Linux that the
# daemon needs: conda's are not.
suitable() {
    "$1" -c 'import os, sys, venv, ensurepip; os.memfd_create, os.pidfd_open
sys.exit(sys.version_info < (3, 11))' >/dev/null 2>&1
}

# The distribution's own comes first: it is what users have, and often faster than one that was built at home,
# which few people build with profiles.
find_python() {
    local name
    for name in ${PYTHON:-} /usr/bin/python3 python3 python3.14 python3.13 python3.12 python3.11; do
        if has "$name" && suitable "$name"; then
            command -v "$name"
            return 0
        fi
    done
    return 1
}

need_python() {
    if find_python >/dev/null; then return 0; fi
    if can_install; then
        say "installing Python with its venv module"
        apt_install python3 python3-venv || true
        find_python >/dev/null || apt_install python3.11 python3.11-venv || true
    fi
    if ! find_python >/dev/null; then
        warn "no Python 3.11 or newer with the venv module was found (conda's will not do), and none could be installed."
        warn "  on Debian or Ubuntu: apt-get install python3 python3-venv (or python3.11 python3.11-venv);"
        warn "  or name one yourself: make setup PYTHON=/path/to/python3.12"
        exit 1
    fi
}

# An environment works in the folder and with the Python that it was made for: a new release of the distribution
# brings another one.
belongs() {
    pwd
    .venv/bin/python -V 2>&1 || true
}

# The stamp holds what was installed from: when that is unchanged, there is nothing to do.
fingerprint() {
    belongs
    cat requirements.lock pyproject.toml tools/setup.sh | sha256sum | cut -d' ' -f1
}

install_python() {
    if [ -x .venv/bin/swarmpy ] && [ "$(cat .venv/setup-stamp 2>/dev/null)" = "$(fingerprint)" ]; then
        return 0
    fi
    if { [ -e .venv/setup-stamp ] && [ "$(head -n 2 .venv/setup-stamp)" != "$(belongs)" ]; } ||
        ! .venv/bin/python -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null ||
        ! .venv/bin/python -m pip --version >/dev/null 2>&1; then
        need_python
        say "making .venv with $(find_python)"
        rm -rf .venv
        "$(find_python)" -m venv .venv
    fi
    say "installing the locked Python packages (about 15 seconds on a good connection)"
    # -qq: errors only. Debian's pip warns of the way in which pysyncobj is installed, which this project cannot change.
    .venv/bin/python -m pip install -qq --disable-pip-version-check --no-input \
        --require-hashes -r requirements.lock
    .venv/bin/python -m pip install -qq --disable-pip-version-check --no-input --no-deps -e .
    fingerprint >.venv/setup-stamp
    say "done: .venv/bin/swarmpy is ready"
}

# Debian does not package Traefik. Without it one test is skipped.
install_traefik() {
    if [ -x .venv/traefik/bin/traefik ] || ! has micromamba; then return 0; fi
    say "installing Traefik from conda-forge"
    micromamba create --quiet --yes --prefix "$PWD/.venv/traefik" --channel conda-forge 'traefik>=3.6,<4' \
        >/dev/null || warn "Traefik could not be installed: its test will be skipped"
}

# Debian packages no S3 server. Snapshots are tested with its restic and rclone, and with recent ones.
install_s3() {
    if [ -x .venv/restic/bin/rclone ] || ! has micromamba; then return 0; fi
    say "installing SeaweedFS, restic and rclone from conda-forge"
    micromamba create --quiet --yes --prefix "$PWD/.venv/restic" --channel conda-forge 'seaweedfs>=4.18,<5' 'restic>=0.18' \
        'rclone>=1.70' >/dev/null || warn "SeaweedFS could not be installed: the tests with S3 will be skipped"
}

# Only unpacked: installed, it would restart this machine's services.
fetch_needrestart() {
    local download
    if [ -d .venv/needrestart ] || ! has apt-get; then return 0; fi
    download=$(mktemp -d)
    { (cd "$download" && { apt-get download -qq needrestart 2>/dev/null || { refresh_lists && apt-get download -qq needrestart; }; }) &&
        dpkg-deb --extract "$download"/*.deb .venv/needrestart; } || warn "the test with needrestart will be skipped"
    rm -rf "$download"
}

fetch_docker_cli() {
    .venv/bin/python -m tests.docker_cli || warn "the tests that run the docker CLI will be skipped"
}

# Unpacked into a cache, beside the machine's own Engine.
fetch_debian13_engine() {
    .venv/bin/python -m tests.engines --fetch || warn "the tests on Debian 13's Engine will be skipped"
}

# Debian's packages are unpacked into images in a cache, and not installed.
build_application_images() {
    .venv/bin/python -m tests.applications.base_images || warn "the tests of real applications will be skipped"
    .venv/bin/python -m tests.applications.packaged || warn "the tests of Isso and Vite will try again"
}

fetch_stock_kernel() {
    { has linux.uml && .venv/bin/python -m tests.qemu.stock_kernel; } || # both need Debian on x86-64
        warn "the tests on Debian's kernel will be skipped"
}

if [ "${1:-}" = qemu ]; then
    install_or_fail missing_for_qemu "virtual machines"
    exit 0
fi
if [ "${1:-}" = debootstrap ]; then
    install_or_fail missing_for_root "roots of other Debian releases"
    exit 0
fi
if [ "${1:-}" = docs ]; then
    install_python
    .venv/bin/python -m pip install -qq --disable-pip-version-check --no-input \
        --require-hashes -r requirements-docs.lock
    exit 0
fi
case "${1:-}" in
test | vagrant | replication) install_packages missing_for_test ;;
*) install_packages missing_packages ;;
esac
if [ "${1:-}" = vagrant ]; then install_or_fail missing_for_vagrant "the Vagrant tests"; fi
if [ "${1:-}" = replication ] || [ "${1:-}" = bench ]; then install_or_fail missing_for_replication "whole nodes"; fi
install_python
if [ "${1:-}" = test ] || [ "${1:-}" = vagrant ]; then install_s3; fi
if [ "${1:-}" = test ] || [ "${1:-}" = bench ]; then install_traefik; fi
if [ "${1:-}" = test ] || [ "${1:-}" = quick ]; then fetch_docker_cli; fi
if [ "${1:-}" = test ]; then fetch_debian13_engine; fi
if [ "${1:-}" = test ]; then fetch_needrestart; fi
if [ "${1:-}" = test ]; then fetch_stock_kernel; fi
if [ "${1:-}" = test ]; then build_application_images; fi
# Where Python may not write bytecode itself (PYTHONDONTWRITEBYTECODE), each start would compile everything again. Without
# it everything works, so a folder of somebody else or a file that is being edited is no reason to stop.
.venv/bin/python -m compileall -qq swarmpy || true
if [ "${1:-}" = dist ]; then
    .venv/bin/python -m pip install -qq --disable-pip-version-check --no-input \
        --require-hashes -r requirements-dist.lock
fi
if [ "${1:-}" = bench ]; then
    install_or_fail missing_for_bench benches
    .venv/bin/python -m pip install -qq --disable-pip-version-check --no-input \
        --require-hashes -r requirements-bench.lock
    tools/swarmkit.sh || warn "SwarmKit was not built (it takes Debian 12's packages): our scheduler is measured alone"
fi
