# Builds a site's ISO on GitHub Actions. First create the site as docs/how-to/build-in-ci.md says.
#
# Whoever can change a pipeline can read the secrets, so this one insists on a private repository.
# An internal one is open to your whole enterprise.
#
# 1. Put the .deb of cias-builder and Proxmox's ISO on a web server that the runners can reach, and enter their URLs
#    below. The runners also need a Debian mirror. If the site has a gateway VM, download its image too, and pass it
#    to `build` with --gateway.
# 2. Record the checksums of the downloads, and export your public key. If you have none, `gpg --generate-key` makes one.
#
#      mkdir downloads && echo downloads >>.gitignore
#      cp cias-builder_0.6.0_amd64.deb downloads/cias-builder.deb &&
#          cp proxmox-ve.iso downloads/ &&
#          sha256sum downloads/* >downloads.sha256 &&
#          gpg --armor --export admin@example.com >iso-key.asc
#
# 3. Run `gh secret set CIAS_SECRETS <secrets.toml`. If you set notify.webhook, it belongs in that file too.
# 4. Commit this file as .github/workflows/iso.yml, with site.toml, downloads.sha256, iso-key.asc and .gitignore.
# 5. Push to the main branch, and download the artifact within a day. Then decrypt and verify it:
#
#      (umask 077; gpg --output cluster.iso --decrypt cluster.iso.gpg) &&
#          sha256sum --check cluster.iso.sha256
#
# On request, the pipeline tries the ISO in VMs, and keeps the report of a failure. That needs a runner with KVM and 16 GB
# of memory, which the standard runners for private repositories are too small for.
# Name such a runner in the variable TRY_RUNNER. Then choose "Run workflow", and tick "Try the ISO in VMs".
name: ISO

on:
  pull_request:
  push:
    branches: [main]
  workflow_dispatch:
    inputs:
      try:
        description: Try the ISO in VMs
        type: boolean

permissions:
  contents: read

env:
  BUILDER_URL: https://files.example.com/cias-builder_0.6.0_amd64.deb
  ISO_URL: https://files.example.com/proxmox-ve.iso

jobs:
  iso:
    runs-on: ${{ inputs.try && vars.TRY_RUNNER || 'ubuntu-24.04' }}
    timeout-minutes: 70
    steps:
      - uses: actions/checkout@v5

      - uses: actions/cache@v5
        with:
          path: downloads
          key: downloads-${{ hashFiles('downloads.sha256') }}

      - name: Download what the cache lacks
        run: |
          if ! sha256sum --check --status downloads.sha256; then
            curl -fsSL --create-dirs -o downloads/cias-builder.deb "$BUILDER_URL"
            curl -fsSL -o downloads/proxmox-ve.iso "$ISO_URL"
          fi
          sha256sum --check downloads.sha256

      - name: Install cias-builder
        run: |
          sudo apt-get update
          sudo apt-get install -y --no-install-recommends ./downloads/cias-builder.deb

      - name: Check the site
        run: |
          cias-builder check --no-secrets --iso downloads/proxmox-ve.iso site.toml

      - name: Build the ISO
        if: github.event_name != 'pull_request'
        env:
          CIAS_SECRETS: ${{ secrets.CIAS_SECRETS }}
          IS_PRIVATE: ${{ github.event.repository.private }}
        run: |
          test "$IS_PRIVATE" = true || { echo "The repository must be private." >&2; exit 1; }
          cias-builder build --site site.toml --out cluster.iso \
            --iso downloads/proxmox-ve.iso --sha256 "$(grep proxmox downloads.sha256)"
          cias-builder inspect --verify --site site.toml cluster.iso

      - name: Try the ISO in VMs
        if: inputs.try
        run: |
          sudo apt-get install -y --no-install-recommends qemu-system-x86
          sudo chown "$(id -u)" /dev/kvm
          cias-builder try cluster.iso --report try-report || { rm cluster.iso; exit 1; }

      - name: Encrypt the ISO
        if: github.event_name != 'pull_request'
        run: |
          sha256sum cluster.iso >cluster.iso.sha256
          gpg --batch --compress-algo none --recipient-file iso-key.asc --encrypt cluster.iso
          rm cluster.iso

      - uses: actions/upload-artifact@v6
        if: github.event_name != 'pull_request'
        with:
          name: cluster-iso
          path: cluster.iso.*
          retention-days: 1
          if-no-files-found: error

      - uses: actions/upload-artifact@v6
        if: failure() && inputs.try
        with:
          name: try-report
          path: try-report
          retention-days: 7
