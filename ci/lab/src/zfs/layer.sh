#!/bin/bash
# Makes ./installer, which adds ZFS to the installer's root, from the base system $1, what compile.sh has left in $2, and the stand-ins in
# $3. $4 is the kernel's release. The stand-in installer unpacks usr/lib/lab/zfs.tar into the new system.
set -euo pipefail
mkdir installer node initrd
for package in "$2"/packages/{lib{nvpair,uutil,zfs,zpool},zfsutils,zfs-zed,systemd-boot}*.deb; do
    dpkg-deb -x "$package" installer
done
rm -r installer/usr/share/{doc,man} installer/etc/init.d
cp -a "$1/../installer/usr/lib/modules" installer/usr/lib
install -D -m 644 -t "installer/usr/lib/modules/$4/extra" "$2"/modules/*.ko
depmod -b installer/usr "$4"
rm -r "installer/usr/lib/modules/$4/kernel"

cp -al "$1" root
cp -a --remove-destination installer/. root
chroot root /lib64/ld-linux-x86-64.so.2 --list /usr/sbin/zpool | sed -n 's,.* => \(/usr\)\?\(/[^ ]*\).*,usr\2,p' |
    (cd root && xargs cp -L --parents -t ../initrd usr/sbin/zpool usr/lib/x86_64-linux-gnu/libgcc_s.so.1)
cp "$2"/modules/*.ko initrd
install "$3/node-init" initrd/init

cp -a installer/. node
mkdir -p node/boot/grub node/usr/lib/lab installer/usr/lib/lab
(cd initrd && find . | cpio --quiet -o -H newc) >node/usr/lib/lab/zfs.cpio
install /bin/busybox node/usr/lib/lab
install "$3/update-initramfs" node/usr/sbin
install "$3/proxmox_boot_tool.py" node/usr/sbin/proxmox-boot-tool
mv node root
chroot root systemctl --root /node --quiet enable zfs.target zfs-import.target zfs-{import-cache,mount,zed}.service
tar -cf installer/usr/lib/lab/zfs.tar -C root/node .
rm -r root initrd
