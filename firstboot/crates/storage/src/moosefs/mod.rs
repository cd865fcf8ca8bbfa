//! `MooseFS` joins the disks of all nodes into one file system. The Master runs its metadata
//! server; every node runs a chunkserver, a metalogger and the mount.
//!
//! The supported dialects differ in names, settings and answers ([`dialect`]). Decisions are pure
//! functions ([`decide`]); the [`steps`] only inspect the node and act on it.

pub mod account;
pub mod auth;
pub mod changelog;
pub mod chunk_file;
pub mod chunks;
pub mod conf;
pub mod config_file;
pub mod creation;
pub mod daemon;
pub mod data_disks;
pub(crate) mod decide;
pub mod detect;
pub mod dialect;
pub mod direct_io;
pub mod disk_faults;
pub(crate) mod disk_watcher;
pub mod diskless;
pub mod file_health;
pub mod file_users;
pub mod full;
pub(crate) mod goal;
pub mod history;
pub mod key_file;
pub mod key_rounds;
mod locality;
pub(crate) mod log_file;
pub mod log_index;
pub(crate) mod merged_log;
pub mod metadata;
pub mod mount_point;
pub mod noexec;
pub mod old_copies;
pub mod old_mount;
pub mod open_mounts;
pub mod password;
pub mod proof;
pub mod protocol;
mod quiet_stop;
pub mod quorum;
pub mod restore;
pub mod resume;
pub mod retention;
pub mod rival;
pub mod scrub_record;
mod sessions;
pub mod shutdown;
pub mod steps;
mod trash_time;
pub mod trial;
pub mod web;
pub mod write_probe;

/// The only name by which the metadata server is reached. `/etc/hosts` resolves it to the VIP.
pub(crate) const MASTER_HOSTNAME: &str = "cias-pve-master";

pub use cias_state::shared_storage::MFS_DATA_DIR;

/// The account that the daemons run as.
pub(crate) const MFS_USER: &str = "mfs";

/// The port of the metadata server for metaloggers.
pub const MASTER_METALOGGER_PORT: u16 = 9419;

/// The port of the metadata server for chunkservers.
pub const MASTER_CHUNKSERVER_PORT: u16 = 9420;

/// The port of a chunkserver.
pub const CHUNKSERVER_PORT: u16 = 9422;
