# The tests need packages that only Debian has, and a skipped test fails the run. So they run in a Debian root on the
# runner's kernel, as in the release check.
name: Debian root

on:
  workflow_call:
    inputs:
      command:
        description: What to run in the project's folder
        type: string
        required: true

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the upgrade tests run earlier releases
          persist-credentials: false

      - uses: mamba-org/setup-micromamba@v2 # for Compose, Traefik, SeaweedFS, restic and rclone
        with:
          micromamba-binary-path: ${{ runner.temp }}/bin/micromamba
          init-shell: none
          generate-run-shell: false
          post-cleanup: none

      - name: Install what makes the root
        run: |
          sudo install "$RUNNER_TEMP/bin/micromamba" /usr/local/bin/
          sudo apt-get update
          sudo apt-get install --yes --no-install-recommends debootstrap debian-archive-keyring

      # The lab's nodes share this disk, and clean up images once it is 85% full.
      - name: Free disk space
        run: sudo rm -rf /usr/local/lib/android /usr/local/.ghcup /usr/share/dotnet /usr/share/swift /opt/hostedtoolcache

      # The root has no modules for this kernel, which loads the others on demand.
      - name: Load kernel modules
        run: |
          sudo apt-get install --yes --no-install-recommends "linux-modules-extra-$(uname -r)"
          sudo modprobe --all overlay br_netfilter

      # They attach by path, so they would also confine the root's runc and tcpdump.
      - name: Unload Ubuntu's AppArmor profiles
        run: |
          sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
          sudo aa-teardown || echo "::warning::Some AppArmor profiles are still loaded"

      - name: Test on Debian 13
        run: sudo python3 -m tests.debian_root trixie -- env CI=true ${{ inputs.command }}
