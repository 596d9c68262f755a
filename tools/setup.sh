#!/usr/bin/env bash
# Installs what the given words need, and first says what that is. Without a word, it is `lab`.
# Running it again when all is there takes no time.
#
#   python        .venv, with the locked dependencies and swarmpy itself (editable)
#   docs          .venv, and in it what builds the documentation site
#   quick         .venv, and in it the docker CLI that the tests compare with
#   lab           .venv, and the system packages for a lab: Docker, HAProxy, keepalived, DRBD's tools and others
#   dist          `lab`, and what builds the wheel
#   test          `lab`, `quick`, and the servers, tools, Engine, kernel and images that only the tests use
#   replication   `test`, and what builds kernel modules and a Debian disk
#   vagrant       `lab`, the tests' system packages and S3 server, libvirt and QEMU
#   faults        `lab`, and what slows disks and moves clocks for `python -m tests.faults`
#   bench         `faults`, the programs that `python -m tests.bench` compares swarmpy with, and what draws charts
#   qemu          only the system packages for `python -m tests.qemu`
#   debootstrap   only that
#
# The first three never use sudo. Where there is no Python 3.15, the distribution's Python fetches one into .venv. For
# that, root installs python3-venv if it is missing. PYTHON and PYTHON_CHANNEL work as in deploy/install.sh.
#
# What belongs here: installing. What does not: running anything of swarmpy.
set -euo pipefail
if [ "$(uname -s)" != Linux ]; then
    echo "setup: swarmpy needs Linux, and this is $(uname -s). Run this in a Linux virtual machine." >&2
    exit 1
fi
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
    has git-lfs || echo git-lfs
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
    say "installing the system packages"
    # shellcheck disable=SC2086 # package names are words
    apt_install $wanted || true
    wanted=$("$1" | sort -u | tr '\n' ' ')
    if [ -n "$wanted" ]; then
        warn "these could not be installed, or this distribution does not have them: $wanted"
        warn "  what needs them will say so"
    fi
}

missing_for_faults() {
    has strace || echo strace
    has faketime || echo faketime
}

missing_for_bench() {
    local pair
    for pair in etcd:etcd-server nginx:nginx-light dnsperf:dnsperf dnsmasq:dnsmasq-base nc.openbsd:netcat-openbsd \
        wrk:wrk wg:wireguard-tools; do
        has "${pair%%:*}" || echo "${pair##*:}"
    done
}

# $1: the function that names what is missing.
install_or_fail() {
    local wanted
    wanted=$("$1" | sort -u | tr '\n' ' ')
    if [ -z "$wanted" ]; then return 0; fi
    if ! can_install; then
        warn "these packages are needed, and they cannot be installed here (not root, or no apt-get):"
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

suitable() {
    "$1" -c 'import sys, venv, ensurepip; sys.exit(sys.version_info < (3, 15))' >/dev/null 2>&1
}

find_python() {
    local name
    for name in ${PYTHON:-python3.15 python3}; do
        if has "$name" && suitable "$name"; then
            command -v "$name"
            return 0
        fi
    done
    return 1
}

# Prints a Python that can run deploy/private_python.py.
find_older_python() {
    local name
    for name in /usr/bin/python3 python3; do
        if "$name" -c 'import sys, ensurepip; sys.exit(sys.version_info < (3, 10))' >/dev/null 2>&1; then
            command -v "$name"
            return 0
        fi
    done
    return 1
}

missing_for_fetching() {
    find_older_python >/dev/null || echo python3-venv
    [ -e /etc/ssl/certs/ca-certificates.crt ] || echo ca-certificates
}

may_install_python() {
    { wants lab || [ "$(id -u)" = 0 ]; } && has apt-get
}

# The one that deploy/install.sh brings.
fetch_python() {
    local older
    if ! older=$(find_older_python); then
        warn "there is no Python 3.15, and no Python 3.10 or newer with the venv module that could fetch it."
        warn "  on Debian or Ubuntu: apt-get install python3-venv;"
        warn "  or name one yourself: add PYTHON=/path/to/python3.15 to the make command"
        exit 1
    fi
    say "fetching Python 3.15"
    "$older" deploy/private_python.py install --channel "${PYTHON_CHANNEL:-conda-forge}" .venv/python
}

venv_works() {
    { [ ! -e .venv/setup-stamp ] || [ "$(head -n 2 .venv/setup-stamp)" = "$(belongs)" ]; } &&
        suitable .venv/bin/python && .venv/bin/python -m pip --version >/dev/null 2>&1
}

make_venv() {
    local python
    if python=$(find_python) && [[ $python != "$PWD"/.venv/* ]]; then
        rm -rf .venv
    elif [ -n "${PYTHON:-}" ]; then
        warn "PYTHON=$PYTHON is not a Python 3.15 or newer with the venv module, outside .venv. Name one, or leave it out."
        exit 1
    else
        rm -rf .venv
        fetch_python
        python=$PWD/.venv/python/bin/python3
    fi
    say "making .venv with $python"
    "$python" -m venv .venv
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

has_venv() {
    [ -x .venv/bin/swarmpy ] && [ "$(cat .venv/setup-stamp 2>/dev/null)" = "$(fingerprint)" ]
}

install_python() {
    if has_venv; then return 0; fi
    venv_works || make_venv
    say "installing the locked Python packages (about 15 seconds on a good connection)"
    # -qq: errors only. pip warns of the way in which pysyncobj is installed, which this project cannot change.
    .venv/bin/python -m pip install -qq --disable-pip-version-check --no-input \
        --require-hashes -r requirements.lock
    .venv/bin/python -m pip install -qq --disable-pip-version-check --no-input --no-deps -e .
    rm -f .venv/requirements-*.lock # their packages may just have been replaced
    fingerprint >.venv/setup-stamp
    say "done: .venv/bin/swarmpy is ready"
}

# $1: docs, dist or bench. A copy of the lock file records that its packages are installed.
has_locked() {
    has_venv && cmp -s "requirements-$1.lock" ".venv/requirements-$1.lock"
}

install_locked() {
    .venv/bin/python -m pip install -qq --disable-pip-version-check --no-input \
        --require-hashes -r "requirements-$1.lock"
    cp "requirements-$1.lock" .venv/
}

# Debian does not package Traefik. Without it one test is skipped.
install_traefik() {
    if [ -x .venv/traefik/bin/traefik ]; then return 0; fi
    say "installing Traefik from conda-forge"
    micromamba create --quiet --yes --prefix "$PWD/.venv/traefik" --channel conda-forge 'traefik>=3.6,<4' \
        >/dev/null || warn "Traefik could not be installed: its test will be skipped"
}

# A real forward-authentication server, which Debian does not package either.
install_oauth2_proxy() {
    say "installing oauth2-proxy from conda-forge"
    micromamba create --quiet --yes --prefix "$PWD/.venv/oauth2-proxy" --channel conda-forge 'oauth2-proxy>=7.15' \
        >/dev/null || warn "oauth2-proxy could not be installed: its test will be skipped"
}

# The oracle of tests/oracle. Debian's is years older.
install_compose() {
    if [ -x .venv/compose/bin/docker-compose ]; then return 0; fi
    say "installing Docker Compose from conda-forge"
    micromamba create --quiet --yes --prefix "$PWD/.venv/compose" --channel conda-forge 'docker-compose>=5.5' \
        >/dev/null || warn "Docker Compose could not be installed: the tests that compare with it will be skipped"
}

# Debian packages no S3 server. Snapshots are tested with its restic and rclone, and with recent ones.
install_s3() {
    if [ -x .venv/restic/bin/rclone ]; then return 0; fi
    say "installing SeaweedFS, restic and rclone from conda-forge"
    micromamba create --quiet --yes --prefix "$PWD/.venv/restic" --channel conda-forge 'seaweedfs>=4.18,<5' 'restic>=0.18' \
        'rclone>=1.70' >/dev/null || warn "SeaweedFS could not be installed: the tests with S3 will be skipped"
}

# Only unpacked: installed, it would restart this machine's services.
fetch_needrestart() {
    local download
    if [ -d .venv/needrestart ]; then return 0; fi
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

prepare_released_versions() {
    .venv/bin/python -m tests.upgrade.old_python || warn "the tests that run a released version will try again"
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

build_swarmkit() {
    tools/swarmkit.sh || warn "SwarmKit was not built (it takes Debian 12's packages): our scheduler is measured alone"
}

# ---------------------------------------------------------------- what the words need

wants() { [[ " $WORDS " == *" $1 "* ]]; }

# Without these, the rest is still installed.
optional_packages() {
    if wants test || wants vagrant; then
        missing_for_test
    elif wants lab; then
        missing_packages
    fi
}

required_packages() {
    if wants qemu; then missing_for_qemu; fi
    if wants debootstrap; then missing_for_root; fi
    if wants vagrant; then missing_for_vagrant; fi
    if wants replication || wants bench; then missing_for_replication; fi
    if wants faults; then missing_for_faults; fi
    if wants bench; then missing_for_bench; fi
}

# $1: what is installed, $2: the command that does it, once everything has been announced.
plan() {
    if [ "${#STEPS[@]}" = 0 ]; then say "this will install:"; fi
    say "  $1"
    STEPS+=("$2")
}

plan_packages() {
    local wanted how="with apt-get"
    if [ "$(id -u)" != 0 ]; then how="with sudo and apt-get"; fi
    wanted=$(optional_packages | sort -u | xargs)
    if [ -n "$wanted" ]; then
        plan "$how, without starting their services: $wanted" "install_packages optional_packages"
    fi
    wanted=$(required_packages | sort -u | xargs)
    if [ -n "$wanted" ]; then plan "$how: $wanted" "install_or_fail required_packages"; fi
    if wants python && ! has_venv && ! find_python >/dev/null && may_install_python; then
        wanted=$(missing_for_fetching | xargs)
        if [ -n "$wanted" ]; then plan "$how: $wanted" "install_or_fail missing_for_fetching"; fi
    fi
}

# A .venv that is made again loses what it held.
venv_lacks() { ! has_venv || [ ! -e ".venv/$1" ]; }

plan_venv() {
    local name
    if ! has_venv && ! venv_works && ! find_python >/dev/null && [ -z "${PYTHON:-}" ]; then
        plan "in .venv: Python 3.15, from ${PYTHON_CHANNEL:-conda-forge}" true
    fi
    if ! has_venv; then plan "in .venv: swarmpy and the packages of requirements.lock" install_python; fi
    for name in docs dist bench; do
        if wants "$name" && ! has_locked "$name"; then
            plan "in .venv: the packages of requirements-$name.lock" "install_locked $name"
        fi
    done
    if { wants test || wants vagrant; } && has micromamba && venv_lacks restic/bin/rclone; then
        plan "in .venv: SeaweedFS, restic and rclone, from conda-forge" install_s3
    fi
    if { wants test || wants bench; } && has micromamba && venv_lacks traefik/bin/traefik; then
        plan "in .venv: Traefik, from conda-forge" install_traefik
    fi
    if wants test && has micromamba && venv_lacks oauth2-proxy/bin/oauth2-proxy; then
        plan "in .venv: oauth2-proxy, from conda-forge" install_oauth2_proxy
    fi
    if wants test && has micromamba && venv_lacks compose/bin/docker-compose; then
        plan "in .venv: Docker Compose, from conda-forge" install_compose
    fi
    if wants test && has apt-get && venv_lacks needrestart; then plan "in .venv: needrestart" fetch_needrestart; fi
    if wants quick && venv_lacks docker-cli/bin/docker; then
        plan "in .venv, unless this machine has the right version: the docker CLI" fetch_docker_cli
    fi
}

plan_caches() {
    local where="in ~/.cache, unless it is there"
    if wants test; then
        plan "$where: Debian 13's Engine" fetch_debian13_engine
        plan "$where: Debian's kernel" fetch_stock_kernel
        plan "$where: the Python packages of the released versions" prepare_released_versions
        plan "$where: each base image of tests/applications" build_application_images
    fi
    if wants bench; then plan "unless it is built: SwarmKit's scheduler" build_swarmkit; fi
}

WORDS="" STEPS=()
for word in "${@:-lab}"; do
    case "$word" in
    qemu | debootstrap | python) WORDS+=" $word" ;;
    docs | quick | lab) WORDS+=" $word python" ;;
    dist | vagrant | faults) WORDS+=" $word lab python" ;;
    bench) WORDS+=" bench faults lab python" ;;
    test) WORDS+=" test quick lab python" ;;
    replication) WORDS+=" replication debootstrap test quick lab python" ;;
    *) warn "unknown word $word: the top of tools/setup.sh lists them" && exit 2 ;;
    esac
done
plan_packages
if wants python; then plan_venv; fi
plan_caches
for step in "${STEPS[@]}"; do $step; done
# Where Python may not write bytecode itself (PYTHONDONTWRITEBYTECODE), each start would compile everything again. Without
# it everything works, so a folder of somebody else or a file that is being edited is no reason to stop.
if wants python; then .venv/bin/python -m compileall -qq swarmpy || true; fi
