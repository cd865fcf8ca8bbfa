#!/bin/sh
# A stand-in for the boot and the init of a node: the first process of new namespaces, in which this machine's programs see the
# files of the folder $1. $2 is the node's address.
set -eu
cd "$1"
# A whole tree for each, because overlays do not work on every file system.
for folder in etc usr/sbin var/lib var/log mnt; do
    mount --bind "$folder" "/$folder"
done
mount -t tmpfs -o mode=755 tmpfs /run
mount -t sysfs sysfs /sys
read -r _ # The lab has plugged the cable in.
ip link set lo up
ip link add vmbr0 type bridge forward_delay 0 mcast_snooping 0
ip link set bond0 master vmbr0 up
ip address add "$2/8" dev vmbr0
ip link set vmbr0 up
: >/run/booted
for process in guard steward; do
    while :; do
        [ -e /etc/no-guard ] || cias-firstboot "$process" || true
        sleep 0.2
    done &
done
wait
