#!/bin/sh
# A hook of mmdebstrap for the gateway's system in the folder $1: it adds the kernel, collects in /start what the machine starts
# with, and removes what differs from one build to the next.
set -eu
cd "$1"
export APT_CONFIG="$MMDEBSTRAP_APT_CONFIG" PATH="$PATH:/usr/sbin:/sbin" LC_ALL=C

# The kernel is only unpacked: its installation would bring a maker of initrds, and what that needs.
package=$(apt-cache depends linux-image-cloud-amd64 | sed -n 's/.*Depends: \(linux-image-[0-9].*\)/\1/p')
release=${package#linux-image-}
mkdir start kernel
(cd kernel && apt-get -q -o APT::Sandbox::User=root download "$package" && dpkg-deb -x ./*.deb .)
mv "kernel/boot/vmlinuz-$release" start/vmlinuz
cp usr/bin/busybox start/busybox
# It lists the packages, for whoever asks whether a fault in one of them concerns this image.
{ chroot . dpkg-query -W && dpkg-deb -W kernel/*.deb; } | sort >start/packages

# Of the modules only those of the network and of this machine stay.
depmod -b kernel "$release"
needs() { modprobe -C /dev/null -d kernel -S "$release" -a --show-depends "$@" | awk '$1 == "insmod" && !seen[$2]++ { print $2 }'; }
number=10
for module in $(needs virtio_pci virtio_blk squashfs overlay ext4 crc32c_generic); do
    cp "$module" "start/$number-${module##*/}"
    number=$((number + 1))
done
modules=kernel/lib/modules/$release
# shellcheck disable=SC2046 # Each name is a word.
for module in $(needs virtio_net 8021q button evdev $(find "$modules" -name 'nf*.ko' -path '*/netfilter/*' -printf '%f\n' | sed 's/.ko$//')); do
    install -D -m 644 "$module" "usr/lib/modules/${module##*/lib/modules/}"
done
cp "$modules"/modules.order "$modules"/modules.builtin* "usr/lib/modules/$release"
depmod -b . "$release"

rm -rf kernel etc/ssh/ssh_host_* etc/hostname etc/resolv.conf etc/machine-id var/cache/ldconfig/aux-cache var/cache/debconf/*-old
find var/log -type f -delete
