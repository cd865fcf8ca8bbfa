#!/bin/bash
# A stand-in for the watchdog of a node in namespaces: after 10 s without a write it asks the lab for a reset. Standard input is the device.
timeout=()
while read -r -n 1 "${timeout[@]}" byte; do
    if [ "$byte" = V ]; then timeout=(); else timeout=(-t 10); fi
done
reboot -f -n
cat >/dev/null
