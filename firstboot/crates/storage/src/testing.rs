//! Fixtures for the tests of this crate and of those above it.

pub mod json_formats;

use anyhow::Result;
use cias_host::system::Sysroot;
use cias_host::testing::Tree;
use cias_platform::cluster::snapshot::SnapshotFile;
use cias_state::shared_storage::MFS_DATA_DIR;

use crate::moosefs::dialect::Dialect;
use crate::moosefs::history::{MetadataSummary, data_path, read_local_metadata};
use crate::moosefs::log_index::LogIndex;
use crate::recovery::settings::SiteSettings;

/// dpkg's status where the packages of a dialect are installed.
pub fn dpkg_status(dialect: &Dialect, version: &str) -> String {
    let paragraph = |package: &&str| {
        format!("Package: {package}\nStatus: install ok installed\nVersion: {version}\n\n")
    };
    dialect.packages.iter().map(paragraph).collect()
}

/// A node with these files in its data directory.
pub fn node_with_files(files: &[(&str, &[u8])]) -> Tree {
    let user = nix::unistd::getuid();
    let group = nix::unistd::getgid();
    let tree = Tree::from_text(&format!(
        "/etc/passwd = mfs:x:{user}:{group}::/:\n{MFS_DATA_DIR}/\n"
    ));
    for (name, bytes) in files {
        cias_host::testing::cluster::put(&data_path(&tree.root(), name), bytes);
    }
    tree
}

/// A complete metadata file of this version.
pub fn metadata_file(version: u64) -> Vec<u8> {
    [
        &b"MFSM 2.0"[..],
        &version.to_be_bytes(),
        &[0; 8],
        b"[MFS EOF MARKER]",
    ]
    .concat()
}

pub fn summary_of(root: &Sysroot) -> Result<MetadataSummary> {
    read_local_metadata(root, &mut LogIndex::default()).map(|found| found.summary)
}

/// The settings of the cluster "old", with these files in `/etc/pve`.
pub fn settings_with(files: &[(&str, &str)]) -> SiteSettings {
    let mut settings = SiteSettings {
        has_secrets: true,
        ..SiteSettings::default()
    };
    for &(path, text) in files.iter().chain(&[("priv/cias/moosefs-founded", "old")]) {
        let file = SnapshotFile {
            modified: 1,
            text: text.to_owned(),
        };
        settings.etc_pve.0.insert(path.to_owned(), file);
    }
    settings
}
