#!/bin/sh
# A stand-in for the boot and the init of a node: the first process of new namespaces, in which this machine's programs see the
# files of the directory $1. $2 is the node's address.
set -eu
cd "$1"
# A whole tree for each, because overlays do not work on every file system.
for directory in etc usr/sbin var/lib var/log mnt; do
    mount --bind "$directory" "/$directory"
done
mount -t tmpfs -o mode=755 tmpfs /run
mount -t sysfs sysfs /sys
mount --bind .. /mnt/all
mount --bind ../pve/nodes /etc/pve/nodes
mount --bind ../pve/priv /etc/pve/priv
cat /etc/hostname >/proc/sys/kernel/hostname
# The election daemon must reach neither this machine's watchdog nor its kernel's settings.
mkdir -p /run/dev /run/class/net /run/class/watchdog/watchdog0
cp -a /dev/null /dev/zero /dev/fuse /dev/random /dev/urandom /run/dev
mkfifo /run/dev/watchdog
echo 10 | tee /run/panic >/run/class/watchdog/watchdog0/timeout
mount --bind /run/panic /proc/sys/kernel/panic
mount --bind /sys/class/net /run/class/net
mount --rbind /run/class /sys/class
mount --bind /run/dev /dev
watchdog <>/dev/watchdog &
# What MooseFS and keepalived say is all there is to read after a failed round.
busybox syslogd -n -O /var/log/syslog &
read -r _ # The lab has plugged the cable in.
ip link set lo up
ip link add vmbr0 type bridge forward_delay 0 mcast_snooping 0
ip link set bond0 master vmbr0 up
ip address add "$2/8" dev vmbr0
ip link set vmbr0 up
: >/run/booted
for process in guard steward; do
    while :; do
        variable=$(cat "/run/$process-variables" 2>/dev/null && rm "/run/$process-variables") || true
        [ -e /etc/no-guard ] || env ${variable:+"$variable"} cias-firstboot "$process" || true
        sleep 0.2
    done &
done
wait
