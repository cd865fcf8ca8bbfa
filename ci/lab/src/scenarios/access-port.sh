#!/bin/sh
# A stand-in for the VLAN driver, which the host may lack, as a hook of ifup. The container's only port becomes bond0.20, and the
# lab's switch adds the tags. bond0 and bond0.30 lead nowhere.
set -e
if [ "$IFACE" = bond0 ] && [ ! -e /sys/class/net/bond0.20 ]; then
    ip link set bond0 down
    ip link set bond0 name bond0.20 mtu 9000
    ip link add bond0 type veth peer name bond0.30 mtu 9000
    for name in bond0.20 bond0.30 vmbr30; do ln -s "/sys/.kernel/class/net/$name" /sys/class/net; done
    # Otherwise `ifdown vmbr0` deletes the port.
    echo 'destroy_vlan_port() { :; }' >>/lib/bridge-utils/bridge-utils.sh
fi
