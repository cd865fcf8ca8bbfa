# docs/how-to/build-in-ci.md says how to use this pipeline.
variables:
  BUILDER_URL: https://files.example.com/cias-builder_0.5.0_amd64.deb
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
      cias-builder build --site site.toml --secrets "$SITE_SECRETS" --out cluster.iso --iso downloads/proxmox-ve.iso
      cias-builder try cluster.iso --report try-report
  after_script:
    - rm -f cluster.iso
  artifacts:
    when: on_failure
    paths: [try-report]
    access: developer
    expire_in: 1 week
