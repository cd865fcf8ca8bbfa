#!/bin/bash
# A stand-in for what a kernel gives systemd. It follows boot.sh, in a new cgroup namespace. The arguments start init.
set -euo pipefail
mv /sys/class/net/{eth0,enp1s0}
mount -t devpts -o newinstance,ptmxmode=666 devpts /dev/pts
ln -s pts/ptmx /dev/ptmx
mkdir -p /sys/fs/cgroup
mount -t cgroup2 cgroup2 /sys/fs/cgroup
# With a read-only /sys, systemd expects no udev, and waits for no device.
mount -o remount,bind,ro /sys
exec "$@"
