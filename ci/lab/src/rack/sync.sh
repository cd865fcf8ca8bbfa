#!/bin/sh
# A stand-in for sync, which reaches only this server's disks. The real one would reach those of all servers on the host.
findmnt --list --noheadings --types ext3,ext4 --output TARGET | xargs /usr/bin/sync --file-system
