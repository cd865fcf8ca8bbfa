#!/bin/sh
# MooseFS: servers, client, tools and web view, at the paths where Debian has them.
# shellcheck source=builder/storage/recipes/common.sh
. "$(dirname "$0")/common.sh"

# This file comes from the patch "Reuse large blocks of memory, as glibc does".
musl-gcc -O2 -c reuse_large_blocks.c
LDFLAGS="$LDFLAGS -L$libraries/lib -Wl,--wrap=malloc,--wrap=free,$PWD/reuse_large_blocks.o"

# With the name that every node has for the Master as the default, the web view and the tools follow it without an option.
# The flags after the common ones are those that MooseFS sets when it chooses its own.
./configure --prefix=/usr --sysconfdir=/etc --localstatedir=/var/lib --with-mfscgi-dir=/usr/share/moosefs-cgi \
    --with-default-user=mfs --with-default-group=mfs --with-default-mastername=cias-pve-master --with-systemdsystemunitdir=no \
    --disable-shared --disable-mfsbdev --disable-mfsnetdump --disable-dependency-tracking --enable-mfsmount --enable-externalcflags \
    CFLAGS="$CFLAGS -std=gnu11 -fwrapv" PKG_CONFIG_LIBDIR="$libraries/lib/pkgconfig" \
    PYTHON=/usr/lib/cias-moosefs/python
make
make install DESTDIR="$installed"
# Nothing on a node is compiled against MooseFS's library.
rm -r "$installed/usr/include" "$installed/usr/lib"
