#!/bin/sh
# ifupdown2 sets an MTU through sysfs, which a container can only read. This sets those of its file by netlink.
awk '$1 == "iface" { name = $2 } $1 == "mtu" { print "link set dev", name, "mtu", $2 }' /etc/network/interfaces |
    ip -force -batch -
