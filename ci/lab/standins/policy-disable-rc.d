#!/bin/sh
# A stand-in for Proxmox's policy: no service is started while packages are installed.
exit 101
