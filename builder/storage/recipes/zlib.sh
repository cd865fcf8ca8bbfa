#!/bin/sh
# zlib, with which MooseFS compresses its charts.
# shellcheck source=builder/storage/recipes/common.sh
. "$(dirname "$0")/common.sh"

./configure --static --prefix="$libraries"
make install
