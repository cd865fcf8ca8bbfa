#!/bin/sh
# libfuse, for mfsmount. Only root mounts on a node, so fusermount3 is not needed.
# shellcheck source=builder/storage/recipes/common.sh
. "$(dirname "$0")/common.sh"

meson setup --prefix="$libraries" --libdir=lib --bindir=/usr/bin --default-library=static --buildtype=plain \
    -Dutils=false -Dexamples=false -Dtests=false -Ddisable-mtab=true -Ddisable-libc-symbol-version=true build
ninja -C build install
