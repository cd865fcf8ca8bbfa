# This workflow passes actionlint, but it has not run on a hosted service. See docs/dev/release.md.
name: Proxmox's ISO

on:
  workflow_dispatch:
    inputs:
      iso:
        description: The ISO's file name; by default the newest of Proxmox VE 9
      address:
        description: The ISO's full address, which replaces the file name; by default Proxmox's download hosts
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
    timeout-minutes: 330
    steps:
      - uses: actions/checkout@v5

      - name: Download the ISO, and verify its checksum
        env:
          # The first host may send a cloud's addresses an error page. The second has no certificate for its name.
          HOSTS: https://enterprise.proxmox.com/iso http://download.proxmox.com/iso
          ISO: ${{ inputs.iso }}
          ADDRESS: ${{ inputs.address }}
          SHA256: ${{ inputs.sha256 }}
        run: |
          for host in $HOSTS; do
            if curl -fsSL --retry 3 -O "$host/SHA256SUMS" && grep -q '[.]iso$' SHA256SUMS; then break; fi
            : >SHA256SUMS
          done
          newest=$(awk '$2 ~ /^proxmox-ve_9[.][0-9]+-[0-9]+[.]iso$/ { print $2 }' SHA256SUMS | sort -V | tail -n 1)
          name=$(basename "${ADDRESS:-${ISO:-$newest}}")
          sum=${SHA256:-$(awk -v name="$name" '$2 == name { print $1 }' SHA256SUMS)}
          [ -n "$sum" ] || { echo "::error::No host lists a checksum of the ISO $name: give its name and sha256" && exit 1; }

          for host in $HOSTS; do
            address=${ADDRESS:-$host/$name}
            if curl -fsSL --retry 3 -o proxmox-ve.iso -- "$address" && echo "$sum  proxmox-ve.iso" | sha256sum --check --strict; then
              echo "$name: $sum" >>"$GITHUB_STEP_SUMMARY"
              echo "$sum  proxmox-ve.iso" >SHA256SUMS
              exit 0
            fi
            [ -z "$ADDRESS" ] || break
          done
          echo "::error::No host has sent $name with the checksum $sum: give another address" && exit 1

      - name: Install cias-builder, the lab and QEMU
        run: |
          sudo apt-get update
          sudo apt-get install --yes build-essential meson musl-tools pkg-config xorriso grub-common grub-pc-bin qemu-system-x86
          rustup toolchain install
          cargo install --locked --path builder
          ci/build

      - name: Build the ISO of a throw-away site
        run: |
          cias-builder inspect proxmox-ve.iso
          ssh-keygen -q -t ed25519 -N '' -f root-key
          openssl rand -hex 16 | openssl passwd -6 -stdin |
            cias-builder init --iso proxmox-ve.iso --password-hash-file - --mail admin@example.com --accept-eula \
              --gateway 192.168.1.1/24 --addresses 192.168.1.11..192.168.1.19 --names pve1 \
              --ssh-key root-key.pub --repository no-subscription
          cias-builder build --iso proxmox-ve.iso --site site.toml --out cluster.iso

      - name: Try it, and keep its VMs
        run: |
          sudo chown "$(id -u)" /dev/kvm /mnt
          cias-builder try cluster.iso --disk-dir /mnt --report try-report --timeout 90m --keep --allow-repositories --json >try.json 2>try.log &
          trial=$!
          until [ "$(jq 'has("passed") or has("error")' try.json 2>/dev/null)" = true ] || ! kill -0 "$trial"; do sleep 10; done
          cat try.log
          jq --exit-status .passed try.json

      # The runner is a VM itself, so a guest with KVM would be nested twice.
      - name: Exercise the cluster
        run: |
          mapfile -t addresses < <(jq --raw-output '.status.election.vip as $vip | .ports | del(.[$vip]) | .[].ssh' try.json)
          # The exit code is 6, and nothing is changed, until the Master that the trial has cut off is back.
          for _ in $(seq 40); do
            code=0
            target/bin/lab exercise --identity root-key --emulate --slower 2 --json "${addresses[@]}" >exercise.json || code=$?
            [ "$code" = 6 ] || break
            sleep 30
          done
          jq --raw-output '.steps[]? | "- \(.name): \(.outcome) \(.reason // "")"' exercise.json | tee -a "$GITHUB_STEP_SUMMARY"
          [ "$code" = 0 ] || exit "$code"

          # Proxmox VE lacks nothing but snapshots of raw volumes.
          jq --exit-status '[.steps[] | select(.outcome != "passed").name] - ["snapshot raw-vm", "snapshot container"] == []' exercise.json

      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: try-report
          path: |
            try-report
            try.log
            exercise.json
