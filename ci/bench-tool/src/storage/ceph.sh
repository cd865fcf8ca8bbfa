#!/bin/sh
# Takes the step $2 of setting up Ceph on the node number $3, which has its system disk mounted at $4 and the data disk $5.
# $1 is the directory of debian.sh. The nodes share a private /run.
set -eu
root=$1/root step=$2 node=$3 system=$4 device=$5
libraries=$root/usr/lib/x86_64-linux-gnu
export PATH="$1/usr/bin:$PATH" CEPH_CONF=/run/ceph.conf
uuid=00000000-0000-4000-8000-00000000000
ceph() { timeout 120 python3 "$root/usr/bin/ceph" "$@"; }

case $step$node in
monitor0)
    # An OSD's own benchmark at its start would measure the other OSDs' load, and the default scheduler would then throttle it.
    printf '%s\n' '[global]' "fsid = ${uuid}f" 'mon_host = v2:192.0.2.1:3300,v2:192.0.2.2:3300,v2:192.0.2.3:3300' \
        'public_network = 192.0.2.0/24' 'ms_bind_msgr1 = false' 'keyring = /dev/null' \
        'auth_cluster_required = none' 'auth_service_required = none' 'auth_client_required = none' \
        'run_dir = /run' 'crash_dir = /run' "log_file = /run/\$name.log" 'mon_cluster_log_to_file = false' \
        "plugin_dir = $libraries/ceph" "erasure_code_dir = $libraries/ceph/erasure-code" "osd_class_dir = $libraries/rados-classes" \
        'osd_pool_default_size = 2' 'osd_crush_chooseleaf_type = 0' 'osd_op_queue = wpq' >"$CEPH_CONF"
    monmaptool --create --fsid "${uuid}f" --addv n0 v2:192.0.2.1:3300 --addv n1 v2:192.0.2.2:3300 --addv n2 v2:192.0.2.3:3300 /run/monmap
    ;;
osd0) ceph osd pool create rbd 32 ;;
esac

case $step in
monitor)
    ceph-mon --id "n$node" --mon-data "$system/monitor" --mkfs --monmap /run/monmap
    ceph-mon --id "n$node" --mon-data "$system/monitor"
    ;;
osd)
    # BlueStore takes the bare disk, which is released unless somebody has it open.
    exec 9<"$device"
    umount "$device"
    mkdir "$system/osd"
    ln -s "$device" "$system/osd/block"
    ceph osd new "$uuid$node" "$node"
    ceph-osd --id "$node" --osd-data "$system/osd" --osd-uuid "$uuid$node" --mkfs
    ceph-osd --id "$node" --osd-data "$system/osd"
    ;;
wait) ceph osd stat | grep '3 osds: 3 up' ;;
esac
