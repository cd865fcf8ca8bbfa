#!/bin/bash
# Runs on a node, in the directory that has exercise-guest. Makes the container's template.tar.gz there.
set -euo pipefail
umask 022
tree=$(mktemp -d)
trap 'rm -r "$tree"' EXIT
chmod 755 "$tree"
mkdir "$tree"/{dev,etc,proc,run,sbin,sys,tmp}
install -m 755 exercise-guest "$tree/sbin/init"
touch "$tree/blocks"
tar -C "$tree" -czf template.tar.gz .
