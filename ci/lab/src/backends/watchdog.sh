#!/bin/bash
# A stand-in for the watchdog of a node in namespaces: after 10 s without food it asks the lab for a reset. Its input is the device.
term=()
while read -r -n 1 "${term[@]}" food; do
    if [ "$food" = V ]; then term=(); else term=(-t 10); fi
done
reboot -f -n
cat >/dev/null
