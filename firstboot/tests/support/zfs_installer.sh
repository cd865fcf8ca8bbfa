#!/bin/sh
# A stand-in for proxmox-auto-installer with ZFS. Each disk of the answer gets the real partitions, and a label without a pool behind it.
# $SKIPS names a step that it leaves out without a word, such as "kernel nvme8n1".
set -eu
PATH=/usr/sbin:/usr/bin:/sbin:/bin
export MTOOLS_SKIP_CHECK=1
cat >"$ROOT/given-answer.toml"
echo 'INFO: progress  10.0 % - create partitions' >&2

# sgdisk sleeps for a second, so it runs only once.
if [ ! -e "$ROOT/table" ]; then
    truncate -s 8G "$ROOT/table"
    sgdisk -n2:1M:+512M -t2:EF00 -n3:513M:0 -t3:BF01 "$ROOT/table" >/dev/null
fi

grep -o 'nvme[0-9]n1' "$ROOT/given-answer.toml" | tee "$ROOT/members" | while read -r disk; do
    loop=$(readlink -f "$ROOT/dev/$disk")
    dd if="$ROOT/table" of="$loop" bs=17K count=1 conv=fsync,nocreat status=none
    partx -d "$loop" 2>/dev/null || true # the kernel may or may not have read the table itself
    partx -a "$loop"
    for number in 2 3; do
        ln -sfn "/sys/class/block/${loop#/dev/}p$number" "$ROOT/sys/block/$disk/${disk}p$number"
        ln -sfn "${loop}p$number" "$ROOT/dev/${disk}p$number"
    done

    mkfs.vfat -F32 "${loop}p2" >/dev/null
    [ "${SKIPS:-}" = "pool $disk" ] || dd if="$ROOT/label" of="${loop}p3" conv=fsync,nocreat status=none
    [ "${SKIPS:-}" != "loader $disk" ] || continue
    if [ -d "$ROOT/sys/firmware/efi" ]; then
        kernels=EFI/proxmox/7.0.2-1-pve
        mmd -i "${loop}p2" ::EFI ::EFI/BOOT ::EFI/proxmox ::$kernels
        mcopy -i "${loop}p2" "$0" ::EFI/BOOT/BOOTX64.EFI
    else
        kernels=
        printf GRUB | dd of="$loop" bs=1 seek=384 conv=fsync status=none
    fi
    [ "${SKIPS:-}" = "kernel $disk" ] || mcopy -i "${loop}p2" "$0" "::$kernels/vmlinuz-7.0.2-1-pve"
done
