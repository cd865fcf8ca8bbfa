# Builds a site's ISO on GitLab 16.11 or later. First create the site as docs/how-to/build-in-ci.md says.
#
# Whoever can change a pipeline can read the secrets, so this one insists on a private repository.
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
# 3. In the CI/CD settings:
#    - Add secrets.toml as the protected variable SITE_SECRETS, of the type "File". Clear "Expand variable reference", or
#      GitLab changes the $ in the password hash. If you set notify.webhook, it belongs in that file too.
#    - Clear "Keep artifacts from most recent successful jobs", or the ISO outlives its expiry.
#    - On a self-managed GitLab, raise the limit of 100 MB for artifacts.
# 4. Commit this file as .gitlab-ci.yml, with site.toml, downloads.sha256, iso-key.asc and .gitignore.
# 5. Push to the main branch, and download the artifact within a day. Then decrypt and verify it:
#
#      (umask 077; gpg --output cluster.iso --decrypt cluster.iso.gpg) &&
#          sha256sum --check cluster.iso.sha256
#
# On request, the pipeline tries the ISO in VMs, and keeps the report of a failure. That needs a runner with KVM and 16 GB
# of memory, which the standard runners for private repositories are too small for.
# Give such a runner the tag `kvm`, and start the job `try`.
variables:
  BUILDER_URL: https://files.example.com/cias-builder_0.6.0_amd64.deb
  ISO_URL: https://files.example.com/proxmox-ve.iso

default:
  image: debian:12
  cache:
    key:
      files: [downloads.sha256]
    paths: [downloads]
  before_script:
    - |
      apt-get update
      apt-get install -y --no-install-recommends ca-certificates curl gpg
      if ! sha256sum --check --status downloads.sha256; then
        curl -fsSL --create-dirs -o downloads/cias-builder.deb "$BUILDER_URL"
        curl -fsSL -o downloads/proxmox-ve.iso "$ISO_URL"
      fi
      sha256sum --check downloads.sha256
      apt-get install -y --no-install-recommends ./downloads/cias-builder.deb

check:
  rules:
    - if: $CI_PIPELINE_SOURCE == "merge_request_event"
  script:
    - |
      cias-builder check --no-secrets --iso downloads/proxmox-ve.iso site.toml

build:
  rules:
    - if: $CI_COMMIT_BRANCH == $CI_DEFAULT_BRANCH
  script:
    - |
      test "$CI_PROJECT_VISIBILITY" = private || { echo "The project must be private." >&2; exit 1; }
      chmod 600 "$SITE_SECRETS"
      cias-builder build --site site.toml --secrets "$SITE_SECRETS" --out cluster.iso \
        --iso downloads/proxmox-ve.iso --sha256 "$(grep proxmox downloads.sha256)"
      cias-builder inspect --verify --site site.toml --secrets "$SITE_SECRETS" cluster.iso
      sha256sum cluster.iso >cluster.iso.sha256
      gpg --batch --compress-algo none --recipient-file iso-key.asc --encrypt cluster.iso
      rm cluster.iso
  artifacts:
    paths: [cluster.iso.gpg, cluster.iso.sha256]
    access: developer
    expire_in: 1 day

# No runner can decrypt the artifact, so this job builds the ISO again.
try:
  rules:
    - if: $CI_COMMIT_BRANCH == $CI_DEFAULT_BRANCH
      when: manual
      allow_failure: true
  tags: [kvm]
  script:
    - |
      test "$CI_PROJECT_VISIBILITY" = private || { echo "The project must be private." >&2; exit 1; }
      apt-get install -y --no-install-recommends qemu-system-x86
      chmod 600 "$SITE_SECRETS"
      cias-builder build --site site.toml --secrets "$SITE_SECRETS" --out cluster.iso \
        --iso downloads/proxmox-ve.iso --sha256 "$(grep proxmox downloads.sha256)"
      cias-builder try cluster.iso --report try-report
  after_script:
    - rm -f cluster.iso
  artifacts:
    when: on_failure
    paths: [try-report]
    access: developer
    expire_in: 1 week
