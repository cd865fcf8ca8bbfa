//! Where a new site keeps its guests' disks.

use anyhow::Result;
use cias_site::{ProxmoxVersion, values};
use toml_edit::Value;

use super::questions::{InitQuestion, Prompter};
use super::template::set_in_section;

/// The choices in the question. Each begins with its answer, and is left out if that is refused.
const CHOICES: [&str; 8] = [
    "moosefs           MooseFS on all blank disks besides the system disk, with two copies; suits
                    few or small servers, and slow networks",
    "moosefs,copies=3  leaves two copies while a node is down; needs three nodes, half as much disk
                    space again, and twice the network traffic for writes",
    "system-disk=GIB   MooseFS also on that much of the system disk, for servers with one disk",
    "ceph              Ceph on all blank disks besides the system disk; suits three or more servers
                    with SSDs, 10 Gbit/s and 4 GiB of memory for each disk",
    "zfs               a ZFS pool on each server's largest blank disk; it is not shared, so a guest
                    restarts elsewhere only if you replicate it",
    "zfs-mirror        the same on pairs of blank disks with one size",
    "nfs=HOST:/EXPORT  your NAS; only the system disk is touched",
    "none              nothing; only the system disk is touched",
];

const VALID_KINDS: &str =
    "moosefs, system-disk=GIB, ceph, zfs, zfs-mirror, nfs=HOST:/EXPORT or none";

/// The kinds that only Proxmox VE 9 has.
pub(super) const NEED_PVE9: [&str; 3] = ["ceph", "zfs", "zfs-mirror"];

/// Without a retention, a NAS keeps every backup until it is full. This is a month of weekly ones.
const NAS_RETENTION: &str = "keep-last=4";

/// The default of `moosefs.goal`.
const DEFAULT_COPIES: i64 = 2;

/// The storage that is `given` or chosen, among those that `parse` accepts.
pub(crate) fn resolve(
    questions: &Prompter,
    given: Option<&str>,
    parse: impl Fn(&str) -> Result<SharedStorage, String>,
) -> Result<SharedStorage> {
    let mut lines =
        vec!["With shared storage, the guests of a failed server can restart on another one."];
    lines.extend(CHOICES.iter().filter(|choice| {
        let answer = choice.split(' ').next().unwrap_or_default();
        parse(&answer.replace("GIB", "100").to_lowercase()).is_ok()
    }));

    let question = InitQuestion {
        option: "--shared-storage",
        prompt: &(lines.join("\n  ") + "\nWhich one? Later you can add only external storage"),
        default: Some("moosefs"),
    };
    questions.answer(&question, given, parse)
}

pub(crate) struct NfsExport {
    server: String,
    export: String,
}

impl NfsExport {
    fn parse(source: &str) -> Result<Self, String> {
        match source.split_once(':') {
            Some((server, export)) if export.starts_with('/') => Ok(Self {
                server: values::host_or_label(server)?,
                export: values::single_line(export)?,
            }),
            _ => Err("an export such as nfs=192.168.1.5:/volume1/pve".to_owned()),
        }
    }

    /// Parses an answer or the value of `--backup-storage`.
    fn parse_backup_storage(text: &str) -> Result<Option<Self>, String> {
        match text.strip_prefix("nfs=") {
            Some(source) => Self::parse(source).map(Some),
            None if text == "none" => Ok(None),
            None => Err("nfs=HOST:/EXPORT or none".to_owned()),
        }
    }

    /// Declares the export as the storage `name`, and sends the backups there.
    pub(crate) fn add_to(&self, site: &str, name: &str, content: &[&str]) -> String {
        let site = set_in_section(site, "backup", "retention", NAS_RETENTION);
        format!(
            "{}\n[[storage]]\nname = {name:?}\ntype = \"nfs\"\nserver = {}\nexport = {}\n\
             content = {content:?}\n",
            set_in_section(&site, "backup", "storage", name),
            Value::from(&self.server),
            Value::from(&self.export)
        )
    }
}

pub(crate) enum SharedStorage {
    DataDisks {
        copies: i64,
    },
    SystemVolume {
        gib: i64,
        copies: i64,
    },
    Ceph,
    /// The value of `disks.zfs_pool`.
    ZfsPool(&'static str),
    Nfs(NfsExport),
    None,
}

impl SharedStorage {
    /// Parses an answer or the value of `--shared-storage`. The error says what is wanted.
    pub(crate) fn parse(text: &str, version: ProxmoxVersion) -> Result<Self, String> {
        let is_moosefs =
            |kind: &str| ["moosefs", "disks"].contains(&kind) || kind.starts_with("system-disk=");
        let (text, copies) = match text.split_once(",copies=") {
            None => (text, DEFAULT_COPIES),
            Some((kind, "2")) if is_moosefs(kind) => (kind, 2),
            Some((kind, "3")) if is_moosefs(kind) => (kind, 3),
            Some(_) => return Err("2 or 3 copies in MooseFS, such as moosefs,copies=3".to_owned()),
        };
        match text.split_once('=') {
            None if is_moosefs(text) => Ok(Self::DataDisks { copies }),
            None if NEED_PVE9.contains(&text) && version != ProxmoxVersion::Pve9 => Err(format!(
                "another kind, because {} needs Proxmox VE 9 (give --iso or --proxmox-version)",
                if text == "ceph" { "Ceph" } else { "ZFS" }
            )),
            None if text == "ceph" => Ok(Self::Ceph),
            None if text == "zfs" => Ok(Self::ZfsPool("single")),
            None if text == "zfs-mirror" => Ok(Self::ZfsPool("mirror")),
            None if text == "none" => Ok(Self::None),
            Some(("system-disk", size)) => match size.parse() {
                Ok(gib) if cias_site::SYSTEM_VOLUME_GIB.contains(&gib) => {
                    Ok(Self::SystemVolume { gib, copies })
                }
                _ => {
                    let (min, max) = cias_site::SYSTEM_VOLUME_GIB.into_inner();
                    Err(format!("{min} to {max} GiB, such as system-disk=200"))
                }
            },
            Some(("nfs", source)) => NfsExport::parse(source).map(Self::Nfs),
            _ => Err(VALID_KINDS.to_owned()),
        }
    }

    /// The NAS for backups that is `given` or chosen.
    pub(crate) fn resolve_backups(
        &self,
        questions: &Prompter,
        given: Option<&str>,
    ) -> Result<Option<NfsExport>> {
        let with_none = match self {
            Self::DataDisks { .. } | Self::SystemVolume { .. } => {
                "backups stay on the guests' own disks, and are lost with the cluster"
            }
            Self::Nfs(_) => "backups stay on the guests' NAS",
            Self::Ceph | Self::ZfsPool(_) | Self::None => "backups stay on each node's system disk",
        };
        let question = InitQuestion {
            option: "--backup-storage",
            prompt: &format!(
                "Backups can go to a NAS, or to another storage that you add to the site file later.\n\
                 With none, {with_none}.\n\
                 Where do backups go? nfs=HOST:/EXPORT or none"
            ),
            default: Some("none"),
        };
        questions.answer(&question, given, NfsExport::parse_backup_storage)
    }

    pub(crate) fn uses_moosefs(&self) -> bool {
        matches!(self, Self::DataDisks { .. } | Self::SystemVolume { .. })
    }

    pub(crate) fn is_ceph(&self) -> bool {
        matches!(self, Self::Ceph)
    }

    pub(crate) fn apply_to(&self, site: &str) -> String {
        let uses_disks = !matches!(self, Self::Nfs(_) | Self::None);
        let site = set_in_section(site, "disks", "enable", uses_disks);
        let site = set_in_section(&site, "moosefs", "enable", self.uses_moosefs());
        match self {
            Self::None => site,
            Self::DataDisks { copies } => set_in_section(&site, "moosefs", "goal", *copies),
            Self::SystemVolume { gib, copies } => {
                let site = set_in_section(&site, "moosefs", "goal", *copies);
                set_in_section(&site, "disks", "system_volume_gib", *gib)
            }
            Self::Ceph => set_in_section(&site, "ceph", "enable", true),
            Self::ZfsPool(layout) => set_in_section(&site, "disks", "zfs_pool", *layout),
            Self::Nfs(export) => export.add_to(
                &site,
                "nas",
                &["images", "rootdir", "iso", "vztmpl", "backup"],
            ),
        }
    }
}
