#!/bin/sh
# Settings for all recipes. A recipe runs in its unpacked and patched source directory. It finds the libraries that were built before
# it in ../libraries, and installs programs into ../installed.
set -eu
libraries=$(dirname "$PWD")/libraries
installed=$(dirname "$PWD")/installed

# musl-gcc does not search the host's headers, but the programs need those of the kernel.
mkdir -p "$libraries/include" "$installed"
ln -sfn /usr/include/linux /usr/include/asm-generic "$libraries/include"
if [ -d /usr/include/x86_64-linux-gnu/asm ]; then
    ln -sfn /usr/include/x86_64-linux-gnu/asm "$libraries/include"
else
    ln -sfn /usr/include/asm "$libraries/include"
fi

# libtool removes -static from a command, but leaves --static alone.
export CC="musl-gcc --static"
# keepalived records its flags in the program. They must not name the build directory, or two builds would differ.
export C_INCLUDE_PATH="$libraries/include"
export CFLAGS="-O2 -fstack-protector-strong"
# musl gives a thread 128 KiB of stack unless the program asks for more; these programs expect glibc's 8 MiB.
export LDFLAGS="-s -Wl,-z,stack-size=8388608 -Wl,--build-id=none"
# The host's libraries are built for glibc, so pkg-config must not find them.
export PKG_CONFIG_LIBDIR=/nonexistent
MAKEFLAGS=-j$(nproc)
export MAKEFLAGS
