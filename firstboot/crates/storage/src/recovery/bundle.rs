//! The file format of a bundle.
//!
//! A bundle has a line with its header, a line with the sealed settings, `MooseFS`'s metadata file,
//! and the SHA-256 of those three. The change log follows, up to the first zero or the end, so that
//! changes can be added in place. The bundle of a site without `MooseFS` has no metadata or log.

use std::fs::File;
use std::io::{Read, Seek, Write};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use cias_host::system::Sysroot;
use cias_host::{clock, files};
use cias_site::Site;
use cias_state::node::Node;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::settings::{SealedSettings, SiteSettings};
use crate::moosefs::changelog::{self, OpenLocks};
use crate::moosefs::history::{self, HistoryLabel};
use crate::moosefs::log_index::LogIndex;

const SIGNATURE: &[u8] = b"cias bundle 1 ";

/// A bundle grows by this many zeros at a time. A write into them needs no journal transaction,
/// which on ext3 would wait for the chunkserver's data.
const GROWTH_BYTES: usize = 256 << 10;

/// The most that is held in memory and synced at a time, when a disk has fallen behind.
const MAX_APPEND_BYTES: u64 = 1 << 20;

/// A bundle whose log exceeds its metadata by up to this much is renewed once there is newer metadata.
/// `cias recover` holds a whole bundle in memory.
const MAX_LOG_BYTES: u64 = 16 << 20;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct BundleHeader {
    pub cluster: String,
    /// How often the site had been recovered. Each recovery begins with term 1.
    pub recoveries: usize,
    pub node: String,
    /// In Unix time, like the next field.
    pub written_at: u64,
    /// The last write to `/etc/pve`. Each node writes its status there every five minutes.
    pub settings_at: u64,
    /// The id that `MooseFS` also writes to each data disk; 0 in version 1.6.27, which has none.
    pub file_system: u64,
    pub term: u64,
    pub metadata_version: u64,
    pub metadata_bytes: u64,
}

impl BundleHeader {
    fn without_metadata(node: &str, settings: &SiteSettings) -> Result<Self> {
        Ok(Self {
            cluster: settings.cluster_id()?,
            recoveries: settings.recovery_record()?.ancestors.len(),
            node: node.to_owned(),
            written_at: clock::unix_now(),
            settings_at: settings.etc_pve.last_modified().unsigned_abs(),
            ..Self::default()
        })
    }

    pub fn has_metadata(&self) -> bool {
        self.metadata_bytes > 0
    }

    /// The line of this header, and that of the sealed settings.
    fn to_lines(&self, site: &Site, settings: &SiteSettings) -> Result<String> {
        Ok(format!(
            "{}\n{}\n",
            serde_json::to_string(self)?,
            serde_json::to_string(&SealedSettings::new(site, settings)?)?
        ))
    }
}

/// A bundle whose checksum is right.
pub struct Bundle<'a> {
    pub header: BundleHeader,
    pub settings: SealedSettings,
    pub metadata: &'a [u8],
    /// The changes after `metadata`, without a gap.
    pub log: &'a [u8],
    /// The version of the metadata after `log`.
    pub next_version: u64,
}

impl<'a> Bundle<'a> {
    pub fn parse(bytes: &'a [u8]) -> Result<Self> {
        const TRUNCATED: &str = "it is cut short";
        let mut lines = bytes
            .strip_prefix(SIGNATURE)
            .context("it is no recovery bundle, or one of a later release")?
            .splitn(3, |byte| *byte == b'\n');
        let header: BundleHeader = serde_json::from_slice(lines.next().context(TRUNCATED)?)
            .context("its header is damaged")?;
        let settings = lines.next().context(TRUNCATED)?;

        let length = usize::try_from(header.metadata_bytes)?;
        let (metadata, rest) = lines
            .next()
            .and_then(|rest| rest.split_at_checked(length))
            .context(TRUNCATED)?;
        let checksum = Sha256::digest(&bytes[..bytes.len() - rest.len()]);
        let log = rest
            .strip_prefix(&checksum[..])
            .context("its checksum is wrong")?;

        // No sync has covered anything behind a hole.
        let mut next_version = header.metadata_version;
        let mut log_bytes = 0;
        for line in log.split_inclusive(|byte| *byte == b'\n') {
            if changelog::intact_number(line) != Some(next_version) {
                break;
            }
            next_version += 1;
            log_bytes += line.len();
        }
        Ok(Self {
            settings: serde_json::from_slice(settings)?,
            metadata,
            log: &log[..log_bytes],
            next_version,
            header,
        })
    }

    /// Lines to append to the log that unlock every chunk that was being written.
    pub fn unlocks(&self) -> Vec<u8> {
        let mut locks = OpenLocks::default();
        locks.add_earlier(self.log);
        locks.unlock_lines(self.next_version)
    }

    /// The Unix time up to which the bundle is known to have the changes of the metadata.
    pub(crate) fn metadata_at(&self) -> u64 {
        let last = changelog::intact_lines(self.log).next_back();
        let changed_at = last.and_then(|(_, line)| changelog::change_time(line));
        changed_at.unwrap_or_default().max(self.header.written_at)
    }
}

/// A bundle to which changes can be added. The file is not kept open, so its disk can be unmounted.
pub(crate) struct BundleWriter {
    path: PathBuf,
    inode: u64,
    log: Range<u64>,
    /// Differs between the disks, so that one can confirm changes while another is written.
    max_log_bytes: u64,
    index: LogIndex,
    pub(super) header: BundleHeader,
    /// The first change that the bundle lacks.
    pub(super) next_version: u64,
}

impl BundleWriter {
    /// Atomically replaces `path` with a bundle of this node's metadata.
    pub(crate) fn create(node: &Node, settings: &SiteSettings, path: &Path) -> Result<Self> {
        let root = &node.root;
        let term = settled_term(root)?;
        let mut base = history::newest_base_file(root).context("this node has no metadata")?;
        let mut index = LogIndex::default();
        let changes = history::changes_from(root, &mut index, base.version)?;
        ensure!(settled_term(root)? == term, REPLACED);

        let header = BundleHeader {
            file_system: file_system_id(&base.file)?,
            term,
            metadata_version: base.version,
            metadata_bytes: base.file.metadata()?.len(),
            ..BundleHeader::without_metadata(&node.identity.name, settings)?
        };
        let lines = header.to_lines(&node.site, settings)?;

        let mut hasher = digest_io::IoWrapper(Sha256::new());
        let start = || SIGNATURE.chain(lines.as_bytes());
        std::io::copy(&mut start().chain(&base.file), &mut hasher)
            .context("reading the metadata")?;
        base.file.rewind()?;
        let mut log_bytes = 0;
        files::write_with(path, 0o600, |file| {
            std::io::copy(&mut start().chain(&base.file), file)?;
            file.write_all(&hasher.0.finalize())?;
            log_bytes = std::io::copy(&mut changes.reader(), file)?;
            Ok(())
        })?;

        let written = std::fs::metadata(path)?;
        Ok(Self {
            path: path.to_owned(),
            inode: written.ino(),
            log: written.len() - log_bytes..written.len(),
            max_log_bytes: fastrand::u64(MAX_LOG_BYTES / 2..=MAX_LOG_BYTES) + header.metadata_bytes,
            index,
            header,
            next_version: changes.next_version,
        })
    }

    /// Atomically replaces `path` with a bundle that has only the settings.
    pub(super) fn create_without_metadata(
        node: &Node,
        settings: &SiteSettings,
        path: &Path,
    ) -> Result<Self> {
        let header = BundleHeader::without_metadata(&node.identity.name, settings)?;
        let mut bytes = [SIGNATURE, header.to_lines(&node.site, settings)?.as_bytes()].concat();
        bytes.extend(Sha256::digest(&bytes));
        files::write(path, bytes, 0o600)?;

        let written = std::fs::metadata(path)?;
        Ok(Self {
            path: path.to_owned(),
            inode: written.ino(),
            log: written.len()..written.len(),
            max_log_bytes: 0,
            index: LogIndex::default(),
            header,
            next_version: 0,
        })
    }

    /// Adds and syncs the changes that this node has got since. Returns false if only a new bundle
    /// can have them.
    pub(super) fn add_changes(&mut self, root: &Sysroot) -> Result<bool> {
        let changes = history::changes_from(root, &mut self.index, self.next_version)?;
        if settled_term(root)? != self.header.term {
            return Ok(false);
        }
        if changes.next_version == self.next_version {
            // After a gap in its logs, a metalogger fetches a new metadata file.
            let base = history::newest_base_file(root);
            return Ok(base.is_none_or(|base| base.version <= self.next_version));
        }

        let file = std::fs::metadata(&self.path).ok();
        let Some(file) = file.filter(|file| file.ino() == self.inode) else {
            return Ok(false);
        };
        self.append(changes.reader(), file.len())?;
        self.next_version = changes.next_version;
        Ok(true)
    }

    fn append(&mut self, mut changes: impl Read, mut file_length: u64) -> Result<()> {
        loop {
            let mut bytes = Vec::new();
            let mut part = changes.by_ref().take(MAX_APPEND_BYTES);
            if part.read_to_end(&mut bytes)? == 0 {
                return Ok(());
            }

            let log_end = self.log.end + bytes.len() as u64;
            if log_end > file_length {
                bytes.resize(bytes.len() + GROWTH_BYTES, 0);
                file_length = self.log.end + bytes.len() as u64;
            }
            files::overwrite(&self.path, self.log.end, &bytes)?;
            self.log.end = log_end;
        }
    }

    /// Whether a new bundle would be much smaller.
    pub(super) fn has_long_log(&self, root: &Sysroot) -> bool {
        self.log.end - self.log.start > self.max_log_bytes
            && history::newest_base_file(root)
                .is_some_and(|base| base.version > self.header.metadata_version)
    }
}

const REPLACED: &str = "a takeover is replacing the metadata";

/// The term of this node's metadata. Files that were read between two equal answers are of that term.
pub(super) fn settled_term(root: &Sysroot) -> Result<u64> {
    let term = HistoryLabel::read(root)?.term;
    ensure!(!history::is_unfinished(root), REPLACED);
    ensure!(HistoryLabel::read(root)?.term == term, REPLACED);
    Ok(term)
}

/// From format 2.0 on, the id follows the signature and the version.
pub fn file_system_id(metadata: &File) -> Result<u64> {
    let mut start = [0; 24];
    metadata.read_exact_at(&mut start, 0)?;
    if start.starts_with(b"MFSM 1.") {
        return Ok(0);
    }
    Ok(u64::from_be_bytes(start[16..].try_into()?))
}
