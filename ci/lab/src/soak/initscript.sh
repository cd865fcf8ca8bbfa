#!/bin/sh
# sysvinit starts each entry of inittab through /etc/initscript, with the entry's id as $1 and its command as $4. This one lets a fault
# hold the election daemon and the failover manager back, and set their variables.
if [ "$1" = ciag ] || [ "$1" = ciaw ]; then
    while [ -e /etc/no-guard ]; do sleep 0.2; done
    CIAS_WITHOUT=$(cat /etc/omitted-precaution)
    export CIAS_WITHOUT
fi
if [ "$1" = ciaw ] && [ -s /run/steward-variable ]; then
    export "$(cat /run/steward-variable)"
    rm /run/steward-variable
fi
eval exec "$4"
