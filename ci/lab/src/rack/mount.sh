#!/bin/sh
# A stand-in for udev's links in /dev/disk. Without them, mount finds a UUID of fstab only in blkid's cache.
case $* in *remount*/data/*) blkid /dev/xvdb >/dev/null ;; esac
exec /usr/bin/mount "$@"
