#!/bin/sh
# iptables for IPv4 with all extensions built in. Kernel 2.6.32 has no nftables, so this is the legacy variant.
# shellcheck source=builder/storage/recipes/common.sh
. "$(dirname "$0")/common.sh"

./configure --prefix=/usr --sysconfdir=/etc --enable-static --disable-shared --disable-nftables --disable-ipv6 --disable-connlabel \
    --disable-libnfnetlink --disable-dependency-tracking
make
install -D iptables/xtables-legacy-multi "$installed/sbin/xtables-legacy-multi"
for name in iptables iptables-restore iptables-save; do
    ln -sf xtables-legacy-multi "$installed/sbin/$name"
done
