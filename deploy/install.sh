#!/usr/bin/env bash
# Installs swarmpy on Debian or Ubuntu and starts its daemon. Run it again to upgrade: no container is restarted.
#
#   sudo deploy/install.sh                       from the checkout that this script is in
#   sudo deploy/install.sh FOLDER                from another checkout
#   sudo deploy/install.sh FILE.whl              from a wheel
#   sudo deploy/install.sh GIT_URL[#REF]         from a git repository, at a branch, tag or commit
#
# It puts swarmpy and a Python of its own under /opt/swarmpy, installs Debian's docker.io unless there is a Docker Engine
# already, and runs `swarmpy install`. One of these variables can be set, and the machine remembers it for upgrades:
#
#   PYTHON_CHANNEL=URL or /FOLDER                fetch that Python from a copy of the channel conda-forge
#   PYTHON=/path/to/python3                      use this Python 3.15 instead, which must stay installed
set -euo pipefail
export PATH="$PATH:/usr/local/sbin:/usr/sbin:/sbin"
umask 022

RELEASES=/opt/swarmpy/releases
PYTHON_SOURCE=/opt/swarmpy/python-source
SYSTEM_PYTHON=/usr/bin/python3
CA_STORE=/etc/ssl/certs/ca-certificates.crt
COMMAND=/usr/local/bin/swarmpy
SOCKET=/run/swarmpy/swarmpy.sock
SYSTEMD=/run/systemd/system
OS_RELEASE=/etc/os-release
OLDEST_KERNEL=5.10
BUILDKIT_ENGINE=26.1
# Seconds to wait for another apt, as cloud-init runs on a new machine.
APT_TIMEOUT=600
# The files of a checkout that the installed program is built from.
SOURCE_FILES=(pyproject.toml README.md LICENSE requirements.lock swarmpy)

say() { printf '==> %s\n' "$*"; }
has() { command -v "$1" >/dev/null 2>&1; }
fail() {
    printf 'install.sh: %s\n' "$*" >&2
    exit 1
}
refuse() { fail "$* Nothing was changed."; }

# at_least VERSION MINIMUM
at_least() { [ "$(printf '%s\n' "$2" "$1" | sort -V | head -n 1)" = "$2" ]; }

os_field() { sed -n "s/^$1=//p" "$OS_RELEASE" 2>/dev/null | tr -d "\"'"; }

# ---------------------------------------------------------------- checks, which change nothing

check_system() {
    case " $(os_field ID) $(os_field ID_LIKE) " in
    *" debian "* | *" ubuntu "*) ;;
    *) refuse "this script supports Debian and Ubuntu, not $(os_field PRETTY_NAME). Install Python 3.15," \
        "libnftables and a Docker Engine, install swarmpy with pip, and run \`swarmpy install\`." ;;
    esac
    at_least "$(uname -r)" "$OLDEST_KERNEL" ||
        refuse "Linux $(uname -r) is too old: swarmpy needs $OLDEST_KERNEL or newer. Install a newer kernel and reboot."
}

check_privileges() {
    [ "$(id -u)" = 0 ] || refuse "only root can install system services. Run it with sudo."
    [ -d "$SYSTEMD" ] || refuse "systemd is not running here, and the daemon is installed as a systemd service."
}

check_engine() {
    if { has dockerd || has docker; } && ! systemctl cat docker.service >/dev/null 2>&1; then
        refuse "Docker is installed, but there is no docker.service. Install the Engine that belongs to it" \
            "(docker.io or docker-ce; the snap is not supported)."
    fi
}

suitable_python() { "$1" -I -c 'import ensurepip, sys; sys.exit(sys.version_info < (3, 15))' >/dev/null 2>&1; }

# Sets $python_source to PYTHON=PATH or PYTHON_CHANNEL=CHANNEL: what is given, or else what was given last time.
read_python_source() {
    if [ -n "${PYTHON:-}" ] && [ -n "${PYTHON_CHANNEL:-}" ]; then
        refuse "both PYTHON and PYTHON_CHANNEL are set. Choose one."
    elif [ -n "${PYTHON:-}" ]; then
        python_source=PYTHON=$(realpath --canonicalize-missing --no-symlinks -- "$(command -v -- "$PYTHON" || echo "$PYTHON")")
    elif [ -n "${PYTHON_CHANNEL:-}" ]; then
        python_source=PYTHON_CHANNEL=$PYTHON_CHANNEL
    elif [ -s "$PYTHON_SOURCE" ]; then
        python_source=$(tr -d '\r' <"$PYTHON_SOURCE")
    else
        python_source=PYTHON_CHANNEL=conda-forge
    fi
}

# Sets either $python or $channel.
choose_python() {
    local instead="or let swarmpy bring its own with PYTHON_CHANNEL=conda-forge (--python-channel in \`swarmpy node\`)."
    read_python_source
    python='' channel=''
    case $python_source in
    PYTHON=*)
        python=${python_source#*=}
        suitable_python "$python" || refuse "$python_source is not a Python 3.15 or newer with the venv module. Name one, $instead"
        [[ $(realpath "$python") != "$RELEASES"/* && $python != "$RELEASES"/* ]] ||
            refuse "$python_source belongs to a release, which an upgrade removes. Name another, $instead"
        ;;
    PYTHON_CHANNEL=conda-forge | PYTHON_CHANNEL=http://?* | PYTHON_CHANNEL=https://?* | PYTHON_CHANNEL=/*)
        channel=${python_source#*=}
        ;;
    PYTHON_CHANNEL=*) refuse "$python_source is not conda-forge, an HTTP URL or a folder's absolute path." ;;
    *) refuse "$PYTHON_SOURCE must hold PYTHON=PATH or PYTHON_CHANNEL=CHANNEL. Correct or remove it." ;;
    esac
}

# Sets $kind to checkout, wheel or git.
check_source() {
    if [ -d "$source" ]; then
        [ -f "$source/swarmpy/daemon.py" ] ||
            refuse "$source is not a checkout of swarmpy. Name a checkout, a wheel or a git URL."
        kind=checkout
    elif [[ $source == *.whl ]]; then
        [ -f "$source" ] || refuse "there is no file $source."
        kind=wheel
    elif [[ $source == *://* || $source == *@*:* ]]; then
        kind=git
    else
        refuse "$source is neither a folder, a .whl file nor a git URL. See $0 --help."
    fi
}

# Lets the new version refuse an upgrade, such as that of a cluster with older nodes.
check_upgrade() {
    [ -S "$SOCKET" ] || return 0
    "$release/bin/swarmpy" install --dry-run >/dev/null || exit 1
}

# ---------------------------------------------------------------- system packages

# What it takes to fetch a release. A machine that runs swarmpy has these already.
missing_for_fetching() {
    [ -n "$python" ] || "$SYSTEM_PYTHON" -I -c 'import ensurepip' 2>/dev/null || echo python3-venv
    [ -e "$CA_STORE" ] || echo ca-certificates
    [ "$kind" != git ] || has git || echo git
}

missing_packages() {
    has dockerd || has docker || echo docker.io
    # Without its parser, an Engine on a kernel with AppArmor starts no container.
    if grep -qs Y /sys/module/apparmor/parameters/enabled && ! has apparmor_parser; then echo apparmor; fi
    has git || echo git
    has git-lfs || echo git-lfs
    has iptables || echo iptables
    has modprobe || echo kmod
    has rsync || echo rsync
    has drbdsetup || echo drbd-utils
    has mkfs.ext4 || echo e2fsprogs
    has restic || echo restic
    has rclone || echo rclone
    has ssh || echo openssh-client
    has haproxy || echo haproxy
    has keepalived || echo keepalived # its own service does not start without a configuration
    if ! grep -qs '/wireguard\.ko' "/lib/modules/$(uname -r)"/modules.dep "/lib/modules/$(uname -r)"/modules.builtin; then
        [ -d /sys/module/wireguard ] || has wireguard-go || echo wireguard-go
    fi
    ldconfig -p | grep 'libnftables\.so\.1 ' >/dev/null || echo libnftables1
}

apt_install() {
    say "Installing $*"
    DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 apt-get install -y --no-install-recommends \
        -o DPkg::Lock::Timeout="$APT_TIMEOUT" -o DPkg::Options::=--force-confdef -o DPkg::Options::=--force-confold \
        "$@" </dev/null || fail "apt-get could not install $*; its message is above."
}

# `apt-get update` has no option to wait for its lock, and the same exit status for every failure.
update_lists() {
    local errors deadline=$((SECONDS + APT_TIMEOUT))
    [ -z "${lists_updated:-}" ] || return 0
    lists_updated=1
    say "Updating the package lists"
    until { errors=$(LC_ALL=C apt-get update -q </dev/null 2>&1 >&3); } 3>&1; do
        if [[ $errors != *"Could not get lock"* ]] || ((SECONDS >= deadline)); then
            say "Going on with the lists that are there"
            break
        fi
        say "Waiting for another apt to finish"
        sleep 5
    done
    [ -z "$errors" ] || printf '%s\n' "$errors" >&2
}

# Installs an optional package. Fails if the distribution lacks it, or if apt would upgrade or remove anything, or set up
# an Engine, which restarts it.
add_package() {
    local steps
    steps=$(LC_ALL=C apt-get install --simulate --no-install-recommends --no-remove "$1" 2>/dev/null) || return 1
    if grep -qE '^Inst [^ ]* \[|^Conf (docker\.io|docker-ce|moby-engine|(moby-)?containerd(\.io)?) ' <<<"$steps"; then return 1; fi
    (apt_install "$1")
}

# Prints the installed packages that match a pattern.
installed() { { dpkg-query --show --showformat '${db:Status-Status} ${Package}\n' "$1" 2>/dev/null || true; } | sed -n 's/^installed //p'; }

# $1: the function that names what is missing.
install_packages() {
    local wanted
    wanted=$("$1")
    [ -n "$wanted" ] || return 0
    update_lists
    # shellcheck disable=SC2086 # one word for each package
    apt_install $wanted
    # The package starts a proxy of its own. The daemon runs its own, and only once there is a route.
    if grep -qx haproxy <<<"$wanted"; then systemctl disable --quiet --now haproxy.service; fi
    if grep -qx docker.io <<<"$wanted" && ! has docker; then apt_install docker-cli; fi # a package of its own since Debian 13
}

engine_version() { dockerd --version 2>/dev/null | sed -nE 's/^Docker version ([0-9]+\.[0-9]+).*/\1/p'; }

# Builds work without buildx, so its absence stops nothing. It must come from the CLI's vendor. The daemon needs it from
# $BUILDKIT_ENGINE on, and sees no plugin in a home directory. With an older Engine, only `stack deploy --build` uses it.
install_buildx() {
    local package=
    if DOCKER_CONFIG=/nonexistent docker buildx version >/dev/null 2>&1; then return 0; fi
    case $(dpkg-query --search /usr/bin/docker 2>/dev/null) in
    docker-ce-cli:*) package=docker-buildx-plugin ;;
    docker.io:* | docker-cli:*) package=docker-buildx ;;
    esac
    if [ -n "$package" ]; then
        if at_least "$(engine_version)" "$BUILDKIT_ENGINE"; then update_lists; fi
        if add_package "$package"; then return 0; fi
    fi
    say "Going on without ${package:-buildx}: builds will use the Engine's classic builder"
}

# Ubuntu has DRBD in linux-modules-extra-RELEASE, and only a metapackage brings that for the next kernel too. It is
# large, so it is added only where somebody has installed those modules.
keep_extra_modules() {
    local image package
    [ -n "$(installed 'linux-modules-extra-[0-9]*')" ] || return 0
    for image in $(installed 'linux-image-[a-z]*'); do
        case $image in
        linux-image-virtual*) package=linux-image-extra-${image#linux-image-} ;;
        *) package=linux-modules-extra-${image#linux-image-} ;;
        esac
        if [ -n "$(installed "$package")" ] || ! apt-cache show "$package" >/dev/null 2>&1; then continue; fi
        update_lists
        add_package "$package" || say "Going on without $package: install it, or the next kernel will have no DRBD"
    done
}

# ---------------------------------------------------------------- the program

clone() {
    local url=${source%%#*} ref=HEAD
    if [[ $source == *#* ]]; then ref=${source#*#}; fi
    say "Fetching $ref from the repository"
    git init -q "$work/clone"
    git -C "$work/clone" fetch -q --depth 1 -- "${url#git+}" "$ref" || fail "git could not fetch $ref; its message is above."
    git -C "$work/clone" checkout -q FETCH_HEAD
    [ -f "$work/clone/swarmpy/daemon.py" ] || fail "that repository is not swarmpy's."
    source=$work/clone
}

# Copies the source to $work/source, so that building leaves nothing in a checkout. Sets $pins to the folder of its lock files.
stage_source() {
    mkdir "$work/source"
    if [ "$kind" = wheel ]; then
        cp -- "$source" "$work/source/"
        "${python:-$SYSTEM_PYTHON}" -I -m zipfile --extract "$source" "$work/wheel" 2>/dev/null ||
            refuse "$source is not a wheel, or is damaged."
        pins=$work/wheel/swarmpy/host
    else
        if [ "$kind" = git ]; then clone; fi
        tar -C "$source" --dereference --hard-dereference --exclude=__pycache__ -cf - "${SOURCE_FILES[@]}" |
            tar -C "$work/source" --no-same-owner --no-same-permissions -xf -
        pins=$work/source/swarmpy/host
    fi
    [ -f "$pins/python.lock" ] || refuse "that is not swarmpy 0.9.0 or newer. Install an older release with its own deploy/install.sh."
}

# The source includes its lock files, so other pins give another release.
source_digest() {
    {
        if [ -n "$python" ]; then "$python" -I -c 'import sys; print(sys.executable, sys.version_info[:2])'; fi
        (cd "$work/source" && find . -type f -print0 | LC_ALL=C sort -z | xargs -0 sha256sum)
    } | sha256sum | cut -c 1-12
}

# Removes the hashes from a lock file. The markers stay.
constraints() { sed -nE 's/^([a-z0-9._-]+==[^\\]+).*/\1/p'; }

had_module() { compgen -G "$RELEASES/*/lib/*/site-packages/$1" >/dev/null; }

pip_install() {
    "$release/bin/python" -m pip install --use-pep517 --no-cache-dir --no-input --disable-pip-version-check \
        --progress-bar off --constraint "$release/constraints.txt" "$@" |
        sed -un -E 's/^(Collecting|Processing|Successfully installed) /    &/p'
}

# The libraries of these DNS providers are not in the lock file and may conflict with it, which must not stop an upgrade.
keep_dns_providers() {
    local pair extra
    for pair in gransy:zeep localzone:localzone oci:oci qcloud:tencentcloud softlayer:SoftLayer; do
        had_module "${pair#*:}" || continue
        extra="dns-lexicon[${pair%:*}]"
        pip_install "$extra" || say "Going on without $extra: install it, or its certificates will not be renewed"
    done
}

# pip, certifi and botocore each bring a list of CAs.
use_ca_store() { find "$release/lib" -name cacert.pem -exec ln -sfn "$CA_STORE" {} \;; }

fetch_python() {
    say "Fetching Python"
    "$SYSTEM_PYTHON" -I "$pins/private-python" install --channel "$channel" "$release/python" ||
        refuse "Python could not be fetched; the reason is above. PYTHON_CHANNEL can name a mirror or a folder."
}

# Each version gets a Python and a virtual environment of its own, so the running daemon's files are never replaced.
build_release() {
    local requirements=("$work"/source/*.whl)
    if [ -e "$release/complete" ]; then
        say "This version is in $release already"
        return
    fi
    [ "$kind" = wheel ] || requirements=("$work/source")
    # An upgrade keeps the extra `dns`, without which wildcard certificates would not be renewed.
    if had_module lexicon; then requirements+=('dns-lexicon[route53]'); fi
    unfinished=$release
    rm -rf "$release"
    [ -n "$python" ] || fetch_python
    say "Installing swarmpy in $release"
    "${python:-$release/python/bin/python3}" -I -m venv "$release" || refuse "Python could not make $release; its message is above."
    constraints <"$pins/requirements.lock" >"$release/constraints.txt"
    use_ca_store
    pip_install "${requirements[@]}" || refuse "pip could not install swarmpy; its message is above."
    keep_dns_providers
    use_ca_store
    touch "$release/complete"
}

# The release's copy is for `swarmpy node upgrade`. A mirror's URL may have a password.
remember_python_source() { (umask 077 && printf '%s\n' "$python_source" | tee "$PYTHON_SOURCE" >"$release/python-source"); }

# The release before this one stays, for going back without a download.
activate_release() {
    local previous folder
    previous=$(readlink "$COMMAND" || true)
    [ -e "$COMMAND" ] || ln -sfn "$release/bin/swarmpy" "$COMMAND" # so that it can be run again if it fails
    say "Running swarmpy install"
    "$release/bin/swarmpy" install
    if [ "$previous" = "$release/bin/swarmpy" ]; then return; fi
    ln -sfn "$release/bin/swarmpy" "$COMMAND"
    for folder in "$RELEASES"/*; do
        if [ "$folder" != "$release" ] && [ "$folder/bin/swarmpy" != "$previous" ]; then rm -rf "$folder"; fi
    done
}

# check_machine SOURCE
check_machine() {
    source=$1
    check_source
    check_system
    check_privileges
    check_engine
    choose_python
}

clean_up() {
    rm -rf "$work" ${unfinished:+"$unfinished"}
    rmdir "$RELEASES" "${RELEASES%/*}" 2>/dev/null || true
    rm -f /run/swarmpy-install.lock
}

# Sets $release. If the script ends before prepare_machine, a new release is removed again.
prepare_release() {
    exec 9>/run/swarmpy-install.lock
    flock --nonblock 9 || refuse "another install.sh is running."
    work=$(mktemp -d)
    unfinished=
    trap clean_up EXIT
    install_packages missing_for_fetching 9>&-
    stage_source
    release=$RELEASES/$(source_digest)
    build_release
}

# Changes nothing that runs. `swarmpy node upgrade` calls it too, after check_machine and prepare_release.
prepare_machine() {
    unfinished=
    remember_python_source
    install_packages missing_packages 9>&-
    install_buildx 9>&-
    keep_extra_modules 9>&-
}

main() {
    case "${1:-}" in
    -h | --help)
        sed -n '2,/^set /s/^# \{0,1\}//p' "$0"
        return
        ;;
    --dry-run) refuse "this script has no dry run. Once swarmpy is installed, \`swarmpy install --dry-run\` prints the changes to the system." ;;
    -*) refuse "there is no option $1. See $0 --help." ;;
    esac
    [ $# -le 1 ] || refuse "name one checkout, wheel or git URL. See $0 --help."
    check_machine "${1:-$(cd "$(dirname "$0")/.." && pwd)}"
    prepare_release
    check_upgrade
    prepare_machine
    activate_release
}

if [ "${BASH_SOURCE[0]:-$0}" = "$0" ]; then main "$@"; fi
