#!/bin/sh
# Proxmox VE 9: sets up Ceph on the disks in hooks/disks. Each hook of ceph.toml runs one part.
# Tested only against stand-ins, never with real Ceph.
set -eux
pool=guests

case $CIAS_HOOK in
ceph-install)
    # Downloads from download.proxmox.com, and lets apt ask for confirmation.
    yes | pveceph install --repository no-subscription
    ;;
ceph-monitors)
    pveceph init --network "$CIAS_LAN"
    # The first monitor also gets a manager.
    for number in 1 2 3; do
        node=$(echo "$CIAS_NODES" | cut -d ' ' -f $number)
        # The Master also has the VIP, and Proxmox does not choose between two addresses.
        address=$(echo "$CIAS_NODE_ADDRESSES" | cut -d ' ' -f $number)
        if ! ceph --connect-timeout 10 mon metadata "$node"; then
            pvesh create "/nodes/$node/ceph/mon/$node" --mon-address "$address"
        fi
    done
    # pvesh's exit code does not say whether its task has succeeded.
    sleep 30
    ceph --connect-timeout 60 mon stat | grep ' 3 mons'
    ;;
ceph-osds)
    # This hook also runs if the one before it has failed.
    ceph --connect-timeout 60 mon stat | grep ' [3-9] mons'
    disks=$(awk -v node="$CIAS_NODE" '$1 == node { print $2 }' hooks/disks)
    test -n "$disks" || { echo "hooks/disks names no disk of $CIAS_NODE"; exit 1; }
    # Proxmox refuses a disk that is in use. A repeat skips those that this script has taken.
    for disk in $disks; do
        if ! grep -sqxF "$disk" taken; then
            pveceph osd create "$disk"
            echo "$disk" >>taken
        fi
    done
    ;;
ceph-pool)
    pveceph pool get $pool || pveceph pool create $pool --add_storages 1
    pvesm list $pool
    ;;
*)
    echo "ceph.sh has no part for the hook $CIAS_HOOK"
    exit 1
    ;;
esac
