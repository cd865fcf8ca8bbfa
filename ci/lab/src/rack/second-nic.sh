#!/bin/bash
# A stand-in for a server's second NIC and its bond, in a rack with a second switch. It precedes boot.sh, and has the same arguments.
if ip -n "$3" link show second >/dev/null 2>&1; then
    ip link add bond1 address "$(printf 52:54:00:cd:01:%02x "$2")" type veth peer name "second$2" netns "$3" || exit
    ip -n "$3" link set "second$2" master second up || exit
fi
