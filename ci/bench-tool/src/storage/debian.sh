#!/bin/sh
# Unpacks Debian 13's MooseFS with the libraries that it needs into the directory $1, from the mirror in this host's apt configuration.
# apt gets directories of its own there, so the host's state does not change.
set -eu
# shellcheck disable=SC2016 # apt fills the variable in
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Origin: Debian' 'Label: Debian' | head -n 1)
[ -n "$mirror" ] || { echo "found no Debian mirror in apt's configuration: run apt-get update" >&2 && exit 1; }

rm -rf "$1.new"
mkdir -p "$1.new/apt/lists/partial" "$1.new/apt/sources.d"
cd "$1.new/apt"
echo "deb [arch=amd64 signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror trixie main" >sources.list
: >status

private_apt() {
    apt-get -qq -o "Dir::Etc::SourceList=$PWD/sources.list" -o "Dir::Etc::SourceParts=$PWD/sources.d" -o "Dir::State::Lists=$PWD/lists" \
        -o "Dir::State::Status=$PWD/status" -o "Dir::Cache=$PWD" -o Acquire::Languages=none -o APT::Sandbox::User=root "$@"
}
private_apt update --error-on=any
private_apt download moosefs-master moosefs-chunkserver moosefs-client libc6 libgcc-s1 libfuse3-4 zlib1g

for package in ./*.deb; do
    dpkg-deb --extract "$package" ..
done
dpkg-deb --field ./moosefs-master_*.deb Version >../version
cd /
rm -rf "$1.new/apt"
mv "$1.new" "$1"
