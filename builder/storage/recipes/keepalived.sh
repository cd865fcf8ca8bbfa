#!/bin/sh
# keepalived with VRRP alone.
# shellcheck source=builder/storage/recipes/common.sh
. "$(dirname "$0")/common.sh"

# configure looks at the host's headers, but kernel 2.6.32 has neither memfd_create nor O_TMPFILE.
./configure --prefix=/usr --sysconfdir=/etc --runstatedir=/run --with-init=SYSV \
    --disable-lvs --disable-iptables --disable-nftables --disable-track-process --disable-systemd \
    --disable-hardening --disable-dependency-tracking \
    ac_cv_func_memfd_create=no ac_cv_have_decl___NR_memfd_create=no ac_cv_have_decl_O_TMPFILE=no
make -C lib
make -C keepalived
install -D keepalived/keepalived "$installed/usr/sbin/keepalived"
