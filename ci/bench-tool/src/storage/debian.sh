#!/bin/sh
# Unpacks Debian 13's MooseFS, Ceph and QEMU into $1/root, from the mirror in this host's apt configuration. Nothing is installed on
# the host, and no script of a package runs. $1/usr/bin gets wrappers that start the programs with Debian 13's own libraries.
set -eu
# shellcheck disable=SC2016 # apt fills the variable in
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Origin: Debian' 'Label: Debian' | head -n 1)
[ -n "$mirror" ] || { echo "found no Debian mirror in apt's configuration: run apt-get update" >&2 && exit 1; }

rm -rf "$1.new"
mkdir -p "$1.new/apt/lists/partial" "$1.new/apt/sources.d" "$1.new/usr/bin"
cd "$1.new/apt"
echo "deb [arch=amd64 signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror trixie main" >sources.list
: >status

private_apt() {
    apt-get -qq -o "Dir::Etc::SourceList=$PWD/sources.list" -o "Dir::Etc::SourceParts=$PWD/sources.d" -o "Dir::State::Lists=$PWD/lists" \
        -o "Dir::State::Status=$PWD/status" -o "Dir::State=$PWD" -o "Dir::Cache=$PWD" -o Acquire::Languages=none -o APT::Sandbox::User=root "$@"
}
private_apt update --error-on=any
private_apt install --download-only --no-install-recommends moosefs-master moosefs-metalogger moosefs-chunkserver moosefs-client \
    ceph-mon ceph-osd qemu-utils qemu-block-extra

for package in archives/*.deb; do
    dpkg-deb --extract "$package" ../root
done
for package in moosefs-master ceph-osd; do
    dpkg-deb --field archives/"$package"_*.deb Version >"../$package.version"
done

libraries=$1/root/usr/lib/x86_64-linux-gnu
for program in sbin/mfsmaster sbin/mfsmetalogger sbin/mfschunkserver bin/mfsmount bin/ceph-mon bin/ceph-osd bin/monmaptool bin/python3 \
    bin/qemu-img bin/qemu-nbd; do
    install /dev/stdin "../usr/bin/${program#*/}" <<END
#!/bin/sh
export PYTHONHOME="$1/root/usr" QEMU_MODULE_DIR="$libraries/qemu"
exec "$libraries/ld-linux-x86-64.so.2" --library-path "$libraries:$libraries/ceph" "$1/root/usr/$program" "\$@"
END
done
cd /
rm -rf "$1.new/apt"
mv "$1.new" "$1"
