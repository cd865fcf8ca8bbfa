//! The shipped programs work with only the system calls of kernel 2.6.32. Each test has its own
//! namespaces.

use std::process::Command;

use crate::drift;

/// Runs a shell script in a new directory. In the script, `old PROGRAM` runs a shipped program as
/// on the old kernel, and `eventually COMMAND` waits up to two minutes for a command to succeed.
fn run_in_namespaces(lines: &str) {
    const PRELUDE: &str = r#"
        tree=$1 filter=$2
        old() { "$filter" "$tree/$@"; }
        eventually() { timeout 120 sh -c 'until eval "$0"; do sleep 0.2; done' "$1"; }
        ip link set lo up
        ip link add wire type veth peer name other-end
        ip address add 10.254.0.1/8 dev wire
        ip link set wire up
        ip link set other-end up
        mount -t tmpfs tmpfs /run
    "#;
    cias_host::needs_root!();

    let tree = lab::base::shipped::tree(&drift::root().join("target/lab")).unwrap();
    let directory = tempfile::tempdir().unwrap();

    let output = Command::new("unshare")
        .args([
            "--net",
            "--mount",
            "--pid",
            "--kill-child",
            "--mount-proc",
            "bash",
            "-euxc",
        ])
        .args([&format!("{PRELUDE}{lines}"), "test"])
        .arg(tree)
        .arg(env!("CARGO_BIN_EXE_old-target"))
        .current_dir(directory.path())
        .output()
        .unwrap();

    let transcript = [output.stdout, output.stderr].concat();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&transcript)
    );
}

#[test]
fn moosefs_stores_a_file_and_gives_it_back_through_another_mount() {
    run_in_namespaces(
        r#"
        mkdir data disk first second
        printf 'MFSM NEW' >data/metadata.mfs
        echo '* / rw,alldirs,maproot=0' >exports
        echo "$PWD/disk" >disks
        printf '%s\n' WORKING_USER=root WORKING_GROUP=root "DATA_PATH=$PWD/data" "EXPORTS_FILENAME=$PWD/exports" \
            "HDD_CONF_FILENAME=$PWD/disks" MASTER_HOST=10.254.0.1 HDD_LEAVE_SPACE_DEFAULT=1MiB >settings
        old usr/sbin/mfsmaster -c "$PWD/settings" start
        old usr/sbin/mfschunkserver -c "$PWD/settings" start
        old usr/bin/mfsmount -H 10.254.0.1 "$PWD/first"
        old usr/bin/mfsmount -H 10.254.0.1 "$PWD/second"
        eventually 'seq 999999 | dd of=first/file conv=fsync'
        seq 999999 | cmp - second/file
    "#,
    );
}

#[test]
fn a_copy_that_missed_a_write_because_its_chunkserver_stopped_is_outdated() {
    run_in_namespaces(
        r#"
        mkdir master mount
        printf 'MFSM NEW' >master/metadata.mfs
        echo '* / rw,alldirs,maproot=0' >exports
        for name in master 9501 9502; do
            mkdir -p $name/disk
            echo "$PWD/$name/disk" >$name/disks
            printf '%s\n' WORKING_USER=root WORKING_GROUP=root "DATA_PATH=$PWD/$name" "EXPORTS_FILENAME=$PWD/exports" MASTER_TIMEOUT=60 \
                "HDD_CONF_FILENAME=$PWD/$name/disks" MASTER_HOST=10.254.0.1 HDD_LEAVE_SPACE_DEFAULT=1MiB CSSERV_LISTEN_PORT=$name >$name/settings
        done
        start() { "$tree/usr/sbin/$1" -f -c "$PWD/$2/settings" start 2>/dev/null & }
        start mfsmaster master && master=$!
        eventually 'ss -Hltn | grep :9421'
        old usr/bin/mfsmount -H 10.254.0.1 "$PWD/mount"
        has_copies="rm -f mount/probe && echo x | dd of=mount/probe conv=fsync && $tree/usr/bin/mfsfileinfo mount/probe | grep"
        # The metadata server reads the newest connection first.
        start mfschunkserver 9501 && staying=$!
        eventually "$has_copies 9501"
        start mfschunkserver 9502 && leaving=$!
        eventually "$has_copies 9502"
        has_unread() { eventually "ss -Htn '$1' | awk '\$2 > 20' | wc -l | grep -x 2"; }

        # Both create the chunk, and one says goodbye, before the metadata server reads any of it.
        kill -STOP $staying $leaving
        seq 999 | dd of=mount/file conv=fsync &
        writer=$!
        has_unread 'dport = 9420'
        kill -STOP $master
        kill -CONT $staying $leaving
        eventually '[ "$(find 950? -name "chunk_*" -size -9k | wc -l)" = 2 ]'
        has_unread 'sport = 9420'
        kill $leaving && wait $leaving
        kill -CONT $master
        wait $writer

        # The copy that missed the write must have an older version, which is a part of its name.
        missed=$(find 9502 -name 'chunk_*' -size -9k -printf %f)
        [ -n "$missed" ]
        [ -z "$(find 9501 -name "$missed")" ]
    "#,
    );
}

#[test]
fn keepalived_takes_the_address_with_a_password_and_gives_it_up_when_it_ends() {
    run_in_namespaces(
        r#"
        printf '%s\n' 'vrrp_instance test {' 'interface wire' 'virtual_router_id 1' 'authentication {' 'auth_type PASS' 'auth_pass x' \
            '}' 'virtual_ipaddress {' 10.254.0.254 '}' '}' >keepalived.conf
        old usr/sbin/keepalived --use-file "$PWD/keepalived.conf"
        eventually 'ip address | grep 10.254.0.254'
        [ -s /run/vrrp.pid ]
        kill "$(cat /run/keepalived.pid)"
        eventually '! ip address | grep 10.254.0.254'
    "#,
    );
}

/// VRRP would wait 3.80 s with priority 50.
#[test]
fn keepalived_waits_little_longer_than_three_advertisements_in_the_order_of_the_priorities() {
    run_in_namespaces(
        r#"
        for priority in 1 49 50 64 65 254; do
            printf '%s\n' "vrrp_instance test$priority {" 'interface wire' "virtual_router_id $priority" "priority $priority" \
                'virtual_ipaddress {' "10.254.1.$priority" '}' '}'
        done >keepalived.conf
        TMPDIR=$PWD old usr/sbin/keepalived --log-detail --use-file "$PWD/keepalived.conf"
        eventually 'ip address | grep 10.254.1.1/'
        kill -USR1 "$(cat /run/keepalived.pid)"
        eventually 'grep -c "Master down timer" keepalived.data | grep -x 6'
        milliseconds=$(sed -En 's/.*Master down timer = ([0-9]{4}).*/\1/p' keepalived.data | xargs)
        [ "$milliseconds" = '3371 3183 3179 3125 3124 3001' ]
    "#,
    );
}

#[test]
fn iptables_has_the_matches_and_targets_of_our_rules_built_in() {
    run_in_namespaces(
        r#"
        old sbin/iptables -m recent -m tcp -j REJECT --help >help
        for option in rcheck dport reject-with; do grep -e "--$option" help; done
        old sbin/iptables-restore --version
        old sbin/iptables-save --version
    "#,
    );
}

/// ENOPROTOOPT tells iptables that the kernel has only revision 0 of an extension.
#[test]
fn iptables_does_not_warn_about_a_match_of_which_the_kernel_has_an_older_revision() {
    run_in_namespaces(
        r#"
        strace -o calls -e inject=getsockopt:error=ENOPROTOOPT "$tree/sbin/iptables" -m recent -m recent --help 2>warnings
        grep INJECTED calls
        diff /dev/null warnings
    "#,
    );
}
