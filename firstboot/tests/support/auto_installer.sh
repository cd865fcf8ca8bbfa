#!/bin/sh
# A stand-in for proxmox-auto-installer. It lays the disk $LOOP out as the real one does, with a root volume of 32 MiB
# that is filled from $ROOT/new-system. With $DIES_AFTER it ends there without a word, and as a success, as the real one does.
set -eu
PATH=/usr/sbin:/usr/bin:/sbin:/bin
export MTOOLS_SKIP_CHECK=1
cat >"$ROOT/given-answer.toml"
step() {
    echo "INFO: progress  $1 % - $2" >&2
    if [ "${DIES_AFTER:-}" = "$2" ]; then exit 0; fi
}

step 10.0 start
sgdisk -n2:1M:+512M -t2:EF00 -n3:513M:0 -t3:8E00 "$LOOP" >/dev/null
partx -d "$LOOP" 2>/dev/null || true # the kernel may or may not have read the table itself
partx -a "$LOOP"
for number in 2 3; do
    ln -sfn "/sys/class/block/${LOOP#/dev/}p$number" "$ROOT/sys/block/$DISK/${DISK}p$number"
    ln -sfn "${LOOP}p$number" "$ROOT/dev/${DISK}p$number"
done
step 20.0 partitions

# Without its device, dd would leave a plain file in /dev, which spoils all later runs.
dd if="$ROOT/physical-volume" of="${LOOP}p3" bs=1M count=10 conv=fsync,nocreat status=none
mkfs.vfat -F32 "${LOOP}p2" >/dev/null
step 30.0 volumes

mkfs.ext4 -q -F -b 4096 -E offset=9437184,nodiscard -d "$ROOT/new-system" "${LOOP}p3" 32M
step 50.5 packages

mmd -i "${LOOP}p2" ::EFI ::EFI/proxmox
mcopy -i "${LOOP}p2" "$0" ::EFI/proxmox/shimx64.efi
printf GRUB | dd of="$LOOP" bs=1 seek=384 conv=fsync status=none
echo 'INFO: Installation done.' | tee "$ROOT/tmp/auto_installer.log" >&2
