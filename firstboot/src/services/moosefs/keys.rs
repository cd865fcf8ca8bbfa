//! The settings that may be written, and the dialects that know them (docs/facts.md 18). The
//! daemons silently ignore unknown settings, so a test checks every rendered file against this
//! table.

use super::config_file::File;

#[derive(Debug)]
pub struct Row {
    pub file: File,
    pub key: &'static str,
    /// 1.6.27 knows it.
    pub old: bool,
    /// 3.0 and 4 know it.
    pub new: bool,
    #[expect(
        dead_code,
        reason = "documents the table, and is shown when a test fails"
    )]
    pub why: &'static str,
}

const fn both(file: File, key: &'static str, why: &'static str) -> Row {
    Row {
        file,
        key,
        old: true,
        new: true,
        why,
    }
}

const fn old(file: File, key: &'static str, why: &'static str) -> Row {
    Row {
        file,
        key,
        old: true,
        new: false,
        why,
    }
}

const fn new(file: File, key: &'static str, why: &'static str) -> Row {
    Row {
        file,
        key,
        old: false,
        new: true,
        why,
    }
}

pub const TABLE: &[Row] = &[
    both(
        File::Master,
        "WORKING_USER",
        "not what the package was built with",
    ),
    both(File::Master, "WORKING_GROUP", "as above"),
    both(File::Master, "DATA_PATH", "as above"),
    both(
        File::Master,
        "BACK_LOGS",
        "the default of 50 hours can fill the system disk",
    ),
    both(File::Master, "EXPORTS_FILENAME", "as above"),
    both(
        File::Master,
        "MATOML_LISTEN_HOST",
        "all addresses, as the VIP comes and goes",
    ),
    both(File::Master, "MATOCS_LISTEN_HOST", "as above"),
    both(File::Master, "MATOCL_LISTEN_HOST", "as above"),
    new(
        File::Master,
        "ATIME_MODE",
        "4: reading a file is no change, which every metalogger would have to take",
    ),
    old(
        File::Master,
        "REJECT_OLD_CLIENTS",
        "clients of version 1.5 are not checked against the exports",
    ),
    new(
        File::Master,
        "AUTH_CODE",
        "only the site's own chunkservers get chunks",
    ),
    both(
        File::Metalogger,
        "WORKING_USER",
        "not what the package was built with",
    ),
    both(File::Metalogger, "WORKING_GROUP", "as above"),
    both(File::Metalogger, "DATA_PATH", "as above"),
    both(
        File::Metalogger,
        "BACK_LOGS",
        "the default of 50 hours can fill the system disk",
    ),
    both(
        File::Metalogger,
        "BACK_META_KEEP_PREVIOUS",
        "one earlier copy instead of three",
    ),
    both(
        File::Metalogger,
        "META_DOWNLOAD_FREQ",
        "every hour, because a restore from an older base takes longer",
    ),
    both(
        File::Metalogger,
        "BIND_HOST",
        "the node's own address, on the Master too: the VIP moves to the next Master",
    ),
    both(
        File::Metalogger,
        "MASTER_HOST",
        "the name that resolves to the VIP",
    ),
    both(
        File::Metalogger,
        "MASTER_PORT",
        "not what the package was built with",
    ),
    both(
        File::Metalogger,
        "MASTER_RECONNECTION_DELAY",
        "1 s: what the Master does meanwhile is known to nobody else",
    ),
    both(
        File::Metalogger,
        "MASTER_TIMEOUT",
        "1.6.27 waits for a minute",
    ),
    both(
        File::Chunkserver,
        "WORKING_USER",
        "not what the package was built with",
    ),
    both(File::Chunkserver, "WORKING_GROUP", "as above"),
    both(File::Chunkserver, "DATA_PATH", "as above"),
    both(File::Chunkserver, "HDD_CONF_FILENAME", "as above"),
    both(
        File::Chunkserver,
        "BIND_HOST",
        "what it is known by, so the node's own address",
    ),
    both(
        File::Chunkserver,
        "MASTER_HOST",
        "the name that resolves to the VIP",
    ),
    both(
        File::Chunkserver,
        "MASTER_PORT",
        "not what the package was built with",
    ),
    both(
        File::Chunkserver,
        "MASTER_RECONNECTION_DELAY",
        "1 s: after a switch nothing is written before the chunkservers are back",
    ),
    both(
        File::Chunkserver,
        "MASTER_TIMEOUT",
        "1.6.27 waits for a minute",
    ),
    both(
        File::Chunkserver,
        "HDD_LEAVE_SPACE_DEFAULT",
        "1.6.27 has no limit for each disk",
    ),
    new(
        File::Chunkserver,
        "AUTH_CODE",
        "the metadata server may ask for it",
    ),
    new(
        File::Chunkserver,
        "HDD_FSYNC_BEFORE_CLOSE",
        "what was written outlives a power cut of all nodes",
    ),
    new(
        File::Chunkserver,
        "ALLOW_STARTING_WITH_INVALID_DISKS",
        "a dead disk does not keep the others from serving",
    ),
];
