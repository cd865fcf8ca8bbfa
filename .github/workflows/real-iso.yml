# This workflow passes actionlint, but it has not run on a hosted service. See docs/dev/release.md.
name: Proxmox's ISO

on:
  workflow_dispatch:
    inputs:
      iso:
        description: The ISO's file name; by default the newest of Proxmox VE 9
      sha256:
        description: Its SHA-256; by default the one that Proxmox publishes
  # Proxmox releases an ISO without a commit here.
  schedule:
    - cron: "43 4 * * 2"

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  try:
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    steps:
      - uses: actions/checkout@v5

      - name: Download the ISO, and verify its checksum
        env:
          DOWNLOADS: https://enterprise.proxmox.com/iso
          ISO: ${{ inputs.iso }}
          SHA256: ${{ inputs.sha256 }}
        run: |
          curl -fsSL --retry 3 -O "$DOWNLOADS/SHA256SUMS"
          name=${ISO:-$(grep -oE 'proxmox-ve_9\.[0-9]+-[0-9]+\.iso$' SHA256SUMS | sort -V | tail -n 1)}
          sum=${SHA256:-$(awk -v name="$name" '$2 == name { print $1 }' SHA256SUMS)}
          echo "$name: $sum" >>"$GITHUB_STEP_SUMMARY"
          curl -fsSL --retry 3 -o proxmox-ve.iso "$DOWNLOADS/$name"
          echo "$sum  proxmox-ve.iso" | sha256sum --check --strict

      - name: Install cias-builder and QEMU
        run: |
          sudo apt-get update
          sudo apt-get install --yes build-essential meson musl-tools pkg-config xorriso grub-common grub-pc-bin qemu-system-x86
          rustup toolchain install
          cargo install --locked --path builder

      - name: Build the ISO of a throw-away site
        run: |
          cias-builder inspect proxmox-ve.iso
          openssl rand -hex 16 | openssl passwd -6 -stdin |
            cias-builder init --iso proxmox-ve.iso --password-hash-file - --mail admin@example.com --accept-eula \
              --gateway 192.168.1.1/24 --addresses 192.168.1.11..192.168.1.19 --names pve1
          cias-builder build --iso proxmox-ve.iso --site site.toml --out cluster.iso

      - name: Try it
        run: |
          sudo chown "$(id -u)" /dev/kvm /mnt
          cias-builder try cluster.iso --disk-dir /mnt --report try-report --timeout 90m

      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: try-report
          path: try-report
