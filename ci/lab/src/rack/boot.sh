#!/bin/bash
# A stand-in for the hardware and the boot loader of the server number $2, as the first process of new namespaces. It sees only the
# two disks in the directory $1, and one port, which is plugged into the lab's network $3. The other arguments start its init.
set -euo pipefail
cd "$1"
mac=$(printf 52:54:00:cd:00:%02x "$2")
ip link add bond0 address "$mac" type veth peer name "port$2" netns "$3"
ip -n "$3" link set "port$2" master lan up
system=$(losetup --show -f system) data=$(losetup --show -P -f data)
exec 8<"$system" 9<"$data"
losetup -d "$system" "$data" # They are released when the last process of the server has ended.
mount -o barrier=0 "$system" root
tar -C changes -c . | tar -C root -x --no-overwrite-dir && sync --file-system root
rm -rf changes/*
cd root
# A private /dev, /sys and /run that show only this server's hardware.
for directory in dev sys run; do mount -t tmpfs -o mode=755 tmpfs $directory; done
mkdir -p sys/{.kernel,class/{dmi/id,watchdog/watchdog0,net/eth0/device}} dev/{net,shm,pts} run/lock
cp -a /dev/{null,zero,fuse,random,urandom,fd,stdin,stdout,stderr} dev
cp -a /dev/net/tun dev/net
mkfifo dev/watchdog dev/console
for disk in "xvda $system" "xvdb $data"; do
    read -r name device <<<"$disk"
    cp -a "$device" "dev/$name"
    mkdir -p "sys/block/$name/device"
    cp "/sys/block/${device#/dev/}"/{dev,size} "sys/block/$name"
    echo "LAB-$2-$name" >"sys/block/$name/serial"
done
mount -t sysfs -o ro sysfs sys/.kernel
ln -s /sys/.kernel/class/net/{lo,bond0,vmbr0} sys/class/net
echo "$mac" >sys/class/net/eth0/address
echo 1 | tee sys/class/net/eth0/type >sys/class/net/eth0/carrier
echo "LAB-$2" >sys/class/dmi/id/product_serial
echo 10 | tee sys/panic >sys/class/watchdog/watchdog0/timeout
cp /proc/sys/kernel/random/uuid sys/boot_id
# A /proc in which the host's kernel settings are read-only.
mount -t proc proc proc
mount --bind -o ro proc/sys proc/sys
mount --bind /proc/sys/net proc/sys/net
mount --bind sys/panic proc/sys/kernel/panic
mount --bind sys/boot_id proc/sys/kernel/random/boot_id
for file in cmdline swaps partitions sysrq-trigger; do [ ! -e proc/$file ] || mount --bind /dev/null proc/$file; done
pivot_root . .
umount -l .
cd /
cat <>/dev/console &
watchdog <>/dev/watchdog &
mkdir /run/sendsigs.omit.d
jobs -p >/run/sendsigs.omit.d/lab
exec "${@:4}" 8<&- 9<&-
