#!/bin/sh
# A stand-in for the bonding driver, as a hook of ifup: the container's only port is called eth0 until bond0 is set up.
set -e
if [ "$IFACE" = vmbr0 ] && grep -q 'bridge_ports eth0' /etc/network/interfaces; then
    ip link set bond0 down name eth0
    rm /sys/class/net/bond0
elif [ "$IFACE" = bond0 ] && [ ! -e /sys/class/net/bond0 ]; then
    ip link set eth0 down
    ip link set eth0 name bond0
    ln -s /sys/.kernel/class/net/bond0 /sys/class/net
fi
