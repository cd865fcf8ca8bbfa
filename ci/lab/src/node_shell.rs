//! Pieces of shell that scenarios and soak faults run on a node.

/// Expands to the process id of the election daemon.
pub(crate) const ELECTOR_PID: &str = "$(cat /run/sendsigs.omit.d/cias-guard)";

/// Expands to the process id of the failover manager.
pub(crate) const FAILOVER_MANAGER_PID: &str = "$(cat /run/sendsigs.omit.d/cias-steward)";

/// Succeeds once a node has its sshd and its address, which systemd starts in any order.
pub(crate) const IS_REACHABLE_BY_SSH: &str =
    "[ -e /run/sshd.pid ] && ip address | grep 'inet 10.254.'";

/// Prints `.members` under the node's lock, without which the pmxcfs of 3.2 may crash.
pub(crate) const PRINT_MEMBERS: &str = "flock -w 30 /run/cias/pmxcfs.lock cat /etc/pve/.members";

/// Succeeds if pmxcfs shows a cluster with quorum, or one without.
pub(crate) fn quorum_is(has_quorum: bool) -> String {
    format!(
        "{PRINT_MEMBERS} | grep '\"quorate\": {}'",
        u8::from(has_quorum)
    )
}

/// Succeeds if pmxcfs shows so many nodes online.
pub(crate) fn online_count_is(count: usize) -> String {
    format!("[ $({PRINT_MEMBERS} | grep -c '\"online\": 1') = {count} ]")
}

/// Expands to the process id of a `MooseFS` daemon.
pub(crate) fn moosefs_pid(daemon: &str) -> String {
    format!("$({daemon} test 2>&1 | sed -n 's/.* pid: //p')")
}

/// A command that creates and starts a guest with its disk on `local` or `a_mfs`, and passes
/// `options` to `kvm`.
pub(crate) fn create_guest_command(id: u32, storage: &str, options: &str) -> String {
    let define = define_guest_command(id, storage, options);
    format!("{define} && qm start {id}")
}

/// The same without the start.
pub(crate) fn define_guest_command(id: u32, storage: &str, options: &str) -> String {
    let storage_root = if storage == "local" {
        "/var/lib/vz"
    } else {
        "/mnt/mfs/a"
    };
    let directory = format!("{storage_root}/images/{id}");

    format!(
        "mkdir -p {directory} && : >{directory}/disk.raw && printf '%s\\n' 'memory: 32' 'onboot: 1' 'args: {options}' \
         'virtio0: {storage}:{id}/disk.raw' >/etc/pve/local/qemu-server/{id}.conf"
    )
}

/// A shell command that gives `target`, which may begin with `-r`, so many `copies` with any
/// version of `MooseFS`. Version 4 refuses a plain number, and needs a storage class that may
/// already exist.
pub(crate) fn set_copies_command(copies: usize, target: &str) -> String {
    let (option, path) = target
        .strip_prefix("-r ")
        .map_or(("", target), |path| ("-r", path));
    format!(
        "{{ mfssetgoal {option} {copies} {path} >/dev/null 2>&1 || {{ \
         mfscreatesclass -M /mnt/mfs -K '{copies}*' {copies}CP >/dev/null 2>&1; mfssetsclass {option} {copies}CP {path}; }}; }}"
    )
}
