//! The dialects of `MooseFS`: 4, as the builder ships it or Debian 13 has it, and a user's own
//! 1.6.27 or 3.0 (docs/dev/facts.md 18, docs/dev/facts-pve-9.md 6.5).

use cias_machine::packages::{MOOSEFS_1_6_PACKAGES, MOOSEFS_3_0_PACKAGES, MOOSEFS_4_PACKAGES};

use super::config_file::ConfigFile;

/// A key in a daemon's configuration, and its value.
type Setting = (&'static str, &'static str);

const NO_ACCESS_TIMES: Setting = ("ATIME_MODE", "4");
const FSYNC_BEFORE_CLOSE: Setting = ("HDD_FSYNC_BEFORE_CLOSE", "1");
const START_WITH_INVALID_DISKS: Setting = ("ALLOW_STARTING_WITH_INVALID_DISKS", "1");

/// What differs between the dialects.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct Dialect {
    /// The prefix of the dialect's version numbers.
    pub version: &'static str,
    /// The packages that a node needs.
    pub packages: &'static [&'static str],
    /// The init scripts of these packages. All are disabled, because the daemons must start in
    /// order, and the metadata server on one node only.
    pub init_scripts: &'static [&'static str],
    master_settings: &'static [Setting],
    metalogger_settings: &'static [Setting],
    chunkserver_settings: &'static [Setting],
    /// Whether a disk can have its own reserve in `mfshdd.cfg`. 1.6.27 reads it as part of the
    /// path, and 4 would then estimate the disk's size or free space instead of measuring it.
    pub has_reserve_per_disk: bool,
    /// The export options under which a client's root user keeps its rights.
    pub export_options: &'static str,
    /// Options of a mount that not all dialects know.
    pub mount_options: &'static [&'static str],
    /// The size of one chunkserver's record in the metadata server's list.
    pub chunkserver_record_size: usize,
    /// Where the sizes begin in that record.
    pub usage_offset: usize,
    /// The directory with the web view's pages.
    pub web_root: &'static str,
    /// Whether `mfsmaster` can restore metadata. Otherwise `mfsmetarestore` does.
    pub master_can_restore: bool,
    /// Whether the metadata server ignores the size that a chunkserver reports when it registers.
    pub ignores_registered_size: bool,
    /// Whether the metadata server logs each change before it continues. Otherwise a background
    /// process writes the log.
    pub logs_synchronously: bool,
    /// The unit in which a trash time is kept, in seconds.
    pub trash_unit: u32,
    /// Whether chunkservers can authenticate to the metadata server.
    pub can_authenticate: bool,
    /// Whether the number of copies is set by a named storage class, which may have to be created.
    pub needs_storage_classes: bool,
    /// Whether all chunk tables must be requested at once. Asked for one, version 4 returns zeros.
    pub needs_all_chunk_tables: bool,
    /// Whether the metadata server can list the mounts' sessions without their statistics.
    pub has_short_session_list: bool,
    /// Whether `mfsmount` passes the option `direct_enable` to the kernel. Only the shipped libfuse
    /// knows that option.
    pub passes_direct_enable: bool,
    /// Whether the metadata server is known to let a write bypass a chunkserver that is just
    /// disconnecting, and to take the stale copy for current. The shipped version is patched.
    pub bypasses_leaving_chunkservers: bool,
    /// Whether the installed programs have our durability patches, so that a flushed write survives
    /// a power cut. A daemon or mount that began before an upgrade may still lack them.
    pub is_durable: bool,
    /// Whether the web view looks for the metadata server under our name for it by default.
    pub knows_master_hostname: bool,
}

impl Dialect {
    /// Settings of `file` that not all dialects know, or whose default differs.
    pub fn specific_settings(&self, file: ConfigFile) -> &'static [Setting] {
        match file {
            ConfigFile::Master => self.master_settings,
            ConfigFile::Metalogger => self.metalogger_settings,
            ConfigFile::Chunkserver => self.chunkserver_settings,
            ConfigFile::Disks | ConfigFile::Exports => &[],
        }
    }
}

/// The dialects that their packages' names tell apart, oldest first.
pub const ALL_DIALECTS: [&Dialect; 3] = [&V1_6, &V3_0, &V4];

/// 1.6.27.
pub const V1_6: Dialect = Dialect {
    version: "1.6.27",
    packages: MOOSEFS_1_6_PACKAGES,
    init_scripts: &[
        "mfs-master",
        "mfs-metalogger",
        "mfs-chunkserver",
        "mfs-cgiserv",
    ],
    // A client of version 1.5 would get all files, whatever `mfsexports.cfg` says.
    master_settings: &[("REJECT_OLD_CLIENTS", "1")],
    // By default the loss of the Master goes unnoticed for 60 s; 10 s is the minimum.
    metalogger_settings: &[("MASTER_TIMEOUT", "10")],
    chunkserver_settings: &[("MASTER_TIMEOUT", "10")],
    has_reserve_per_disk: false,
    export_options: "rw,alldirs,maproot=0:0",
    mount_options: &[],
    chunkserver_record_size: 54,
    usage_offset: 10,
    web_root: "/usr/share/mfscgi",
    master_can_restore: false,
    ignores_registered_size: true,
    logs_synchronously: true,
    trash_unit: 1,
    can_authenticate: false,
    needs_storage_classes: false,
    needs_all_chunk_tables: false,
    has_short_session_list: false,
    passes_direct_enable: false,
    bypasses_leaving_chunkservers: false,
    is_durable: false,
    knows_master_hostname: false,
};

/// 3.0.
pub const V3_0: Dialect = Dialect {
    version: "3.0.",
    packages: MOOSEFS_3_0_PACKAGES,
    init_scripts: &[
        "moosefs-master",
        "moosefs-metalogger",
        "moosefs-chunkserver",
        "moosefs-cgiserv",
    ],
    master_settings: &[NO_ACCESS_TIMES],
    metalogger_settings: &[],
    chunkserver_settings: &[FSYNC_BEFORE_CLOSE, START_WITH_INVALID_DISKS],
    has_reserve_per_disk: true,
    export_options: "rw,alldirs,admin,maproot=0:0",
    // This flushes every file to the chunkservers on close, however briefly it was open. That is
    // the default, but another version may change it.
    mount_options: &["mfsfsyncmintime=0"],
    chunkserver_record_size: 69,
    usage_offset: 12,
    web_root: "/usr/share/moosefs-cgi",
    master_can_restore: true,
    ignores_registered_size: false,
    logs_synchronously: false,
    trash_unit: 3600,
    can_authenticate: true,
    ..V1_6
};

/// 4, as Debian 13 has it: in packages with the names of 3.0's.
pub const DEBIAN_V4: Dialect = Dialect {
    version: "4.",
    chunkserver_settings: &[
        FSYNC_BEFORE_CLOSE,
        START_WITH_INVALID_DISKS,
        ("HDD_MIN_TEST_INTERVAL", "0"),
    ],
    has_reserve_per_disk: false,
    chunkserver_record_size: 73,
    usage_offset: 16,
    needs_storage_classes: true,
    needs_all_chunk_tables: true,
    has_short_session_list: true,
    bypasses_leaving_chunkservers: true,
    ..V3_0
};

/// 4, as the package `cias-moosefs` has it.
pub const V4: Dialect = Dialect {
    packages: MOOSEFS_4_PACKAGES,
    init_scripts: &[],
    passes_direct_enable: true,
    bypasses_leaving_chunkservers: false,
    knows_master_hostname: true,
    master_settings: &[
        NO_ACCESS_TIMES,
        ("WRITES_DELAY_INIT", "0"),
        ("REPLICATIONS_DELAY_INIT", "10"),
        ("CHUNKS_LOOP_MIN_TIME", "60"),
        ("CREATIONS_RESPECT_TOPOLOGY", "1"),
        ("ACCEPTABLE_PERCENTAGE_DIFFERENCE", "10"),
    ],
    chunkserver_settings: &[
        FSYNC_BEFORE_CLOSE,
        START_WITH_INVALID_DISKS,
        ("HDD_TEST_SPEED", "4"),
    ],
    is_durable: true,
    ..DEBIAN_V4
};
