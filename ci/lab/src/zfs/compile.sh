#!/bin/bash
# Compiles Debian's OpenZFS for the kernel release $2 into ./modules, in a copy of the base system $1. The packages with its tools and
# with systemd-boot go to ./packages. The host's apt downloads, because it knows the way to the mirror.
set -euo pipefail
cp -a "$1" root
mkdir -p apt/lists/partial modules packages
sed -i 's/^Components:.*/Components: main contrib/' root/etc/apt/sources.list.d/debian.sources

private_apt() {
    apt-get -qq -o Dir::Etc::SourceList=/dev/null -o "Dir::Etc::SourceParts=$PWD/root/etc/apt/sources.list.d" -o "Dir::State=$PWD/apt" \
        -o "Dir::State::Lists=$PWD/apt/lists" -o "Dir::State::Status=$PWD/root/var/lib/dpkg/status" -o "Dir::Cache=$PWD/apt" \
        -o Acquire::Languages=none -o APT::Sandbox::User=root "$@"
}
private_apt update --error-on=any
private_apt install --download-only --no-install-recommends zfsutils-linux zfs-zed systemd-boot-efi systemd-boot-tools
mv apt/archives/*.deb packages
private_apt install --download-only --no-install-recommends zfs-dkms gcc "linux-headers-$2"
rm -f apt/archives/linux-image-*.deb
for package in apt/archives/*.deb; do
    dpkg-deb --fsys-tarfile "$package" | tar --keep-directory-symlink -x -C root
done

unshare --net --mount --pid --fork chroot root bash -es "$2" >compile.log <<'SCRIPT'
mount -t proc proc /proc
export TMPDIR=/tmp
headers=/usr/src/linux-headers-$1
# Debug information and BTF would double the time.
sed -i '/^CONFIG_DEBUG_INFO/d' "$headers/include/config/auto.conf"
cd /usr/src/zfs-*
./configure --disable-dependency-tracking --with-config=kernel --with-linux="${headers%-amd64}-common" --with-linux-obj="$headers" </dev/null
make -C module -j "$(nproc)" </dev/null
strip --strip-debug module/{spl,zfs}.ko
SCRIPT
mv root/usr/src/zfs-*/module/{spl,zfs}.ko modules
rm -r apt root
