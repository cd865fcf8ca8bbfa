//! Where a new site keeps its guests' disks.

use cias_site::values;
use toml_edit::Value;

use super::questions::InitQuestion;
use super::template::set_in_section;

pub(crate) const STORAGE_QUESTION: InitQuestion = InitQuestion {
    option: "--shared-storage",
    prompt: "\
With shared storage, the guests of a failed server can restart on another one.
  disks             MooseFS on all blank disks besides the system disk
  system-disk=GIB   MooseFS also on that much of the system disk, for servers with one disk
  nfs=HOST:/EXPORT  your NAS; only the system disk is touched
  none              nothing, or your own Ceph; only the system disk is touched
MooseFS keeps two copies. After a node has failed, some data has only one until it is copied again.
To avoid that, answer disks,copies=3. That needs three nodes, half as much disk space again, and
twice the network traffic for writes.
Which one? MooseFS cannot be turned on or off later",
    default: Some("disks"),
};

const VALID_KINDS: &str = "disks, system-disk=GIB, nfs=HOST:/EXPORT or none";

/// The default of `moosefs.goal`.
const DEFAULT_COPIES: i64 = 2;

/// The NFS export's name in Proxmox VE.
const NFS_STORAGE_NAME: &str = "nas";

pub(crate) enum SharedStorage {
    DataDisks { copies: i64 },
    SystemVolume { gib: i64, copies: i64 },
    Nfs { server: String, export: String },
    None,
}

impl SharedStorage {
    /// Parses an answer or the value of `--shared-storage`. The error says what is wanted.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let is_moosefs = |kind: &str| kind == "disks" || kind.starts_with("system-disk=");
        let (text, copies) = match text.split_once(",copies=") {
            None => (text, DEFAULT_COPIES),
            Some((kind, "2")) if is_moosefs(kind) => (kind, 2),
            Some((kind, "3")) if is_moosefs(kind) => (kind, 3),
            Some(_) => return Err("2 or 3 copies in MooseFS, such as disks,copies=3".to_owned()),
        };
        match text.split_once('=') {
            None if text == "disks" => Ok(Self::DataDisks { copies }),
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
            Some(("nfs", source)) => match source.split_once(':') {
                Some((server, export)) if export.starts_with('/') => Ok(Self::Nfs {
                    server: values::host_or_label(server)?,
                    export: values::single_line(export)?,
                }),
                _ => Err("an export such as nfs=192.168.1.5:/volume1/pve".to_owned()),
            },
            _ => Err(VALID_KINDS.to_owned()),
        }
    }

    pub(crate) fn uses_moosefs(&self) -> bool {
        matches!(self, Self::DataDisks { .. } | Self::SystemVolume { .. })
    }

    pub(crate) fn apply_to(&self, site: &str) -> String {
        let site = set_in_section(site, "disks", "enable", self.uses_moosefs());
        let site = set_in_section(&site, "moosefs", "enable", self.uses_moosefs());
        match self {
            Self::None => site,
            Self::DataDisks { copies } => set_in_section(&site, "moosefs", "goal", *copies),
            Self::SystemVolume { gib, copies } => {
                let site = set_in_section(&site, "moosefs", "goal", *copies);
                set_in_section(&site, "disks", "system_volume_gib", *gib)
            }
            Self::Nfs { server, export } => format!(
                "{}\n[[storage]]\nname = \"{NFS_STORAGE_NAME}\"\ntype = \"nfs\"\nserver = {}\nexport = {}\n\
                 content = [\"images\", \"rootdir\", \"iso\", \"vztmpl\", \"backup\"]\n",
                set_in_section(&site, "backup", "storage", NFS_STORAGE_NAME),
                Value::from(server),
                Value::from(export)
            ),
        }
    }
}
