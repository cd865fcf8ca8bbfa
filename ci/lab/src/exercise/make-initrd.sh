#!/bin/bash
# Runs on a node, in the directory that has exercise-guest. Makes the files vmlinuz and initrd there, from the newest kernel below the directory $1.
set -euo pipefail
kernel=$(printf '%s\n' "$1"/boot/vmlinuz-* | sort -V | tail -n 1)
tree=$(mktemp -d)
trap 'rm -r "$tree"' EXIT
mkdir "$tree/dev"
install -m 755 exercise-guest "$tree/init"

insmod=$(command -v insmod)
cp -L "$insmod" "$tree/insmod"
ldd "$insmod" | grep -o '/[^ ]*' | xargs cp --parents -L -t "$tree"

# A driver that is built into the kernel has no line with insmod.
modprobe --dirname "$1" --set-version "${kernel##*/vmlinuz-}" --show-depends --all virtio_pci virtio_scsi sd_mod sg |
    awk '$1 == "insmod" && !seen[$2]++ { print $2 }' |
    while read -r module; do
        name=$(basename "${module%.ko*}").ko
        case $module in
            *.xz) xzcat "$module" ;;
            *.zst) zstdcat "$module" ;;
            *) cat "$module" ;;
        esac >"$tree/$name"
        echo "/$name"
    done >"$tree/modules.list"

(cd "$tree" && find . | cpio --quiet --create --format newc) | gzip -1 >initrd
cp "$kernel" vmlinuz
sync initrd vmlinuz
