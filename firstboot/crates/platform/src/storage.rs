//! The storages of the cluster: `storage.cfg`, and the calls of `pvesm` that change it
//! (docs/dev/facts.md 19).

use std::collections::BTreeMap;

use cias_host::runner::Command;
use cias_host::system::Sysroot;
use cias_site::storage::{PVE3_STORAGE_TYPES, PVE9_STORAGE_TYPES, StorageSecret, StorageType};

use crate::Platform;

/// Where CIAS mounts `MooseFS` on every node.
pub const MOOSEFS_MOUNT_POINT: &str = "/mnt/mfs";

/// Exists until the first node of the cluster has a data disk.
pub const DISKLESS_MARKER: &str = "/etc/pve/priv/cias/diskless";

/// The storage type of a NAS.
pub const NFS_TYPE: &str = "nfs";

/// As a number of archives to keep, this means all.
pub const KEEP_ALL: u32 = 0;

/// Properties of a storage: names and values.
pub type Properties = Vec<(&'static str, String)>;

/// One section of `storage.cfg`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Storage {
    /// The type: `dir`, `nfs` and others.
    pub kind: String,
    /// The properties. One that stands without a value has an empty one.
    pub properties: BTreeMap<String, String>,
}

impl Storage {
    pub fn property(&self, name: &str) -> Option<&str> {
        self.properties.get(name).map(String::as_str)
    }

    /// Whether a boolean property, such as `shared` or `disable`, is set.
    pub fn has_flag(&self, property: &str) -> bool {
        self.property(property).is_some_and(|value| value != "0")
    }

    /// Whether the storage is enabled, and not limited to other nodes.
    pub fn is_usable_on(&self, node: &str) -> bool {
        let names_node = |list: &String| list.split([',', ';', ' ']).any(|name| name == node);
        !self.has_flag("disable") && self.properties.get("nodes").is_none_or(names_node)
    }

    pub fn holds_backups(&self) -> bool {
        self.property("content")
            .is_some_and(|content| content.contains("backup"))
    }

    /// The directory, for the types of storage that have one.
    pub fn directory(&self) -> Option<&str> {
        self.property("path")
    }

    /// The subdirectory that an administrator has chosen for this type of `content`.
    pub(crate) fn content_dir(&self, content: &str) -> Option<&str> {
        let mut overrides = self.property("content-dirs")?.split(',');
        overrides.find_map(|it| it.strip_prefix(content)?.strip_prefix('='))
    }

    /// Where the storage keeps its backups, if it has a directory.
    pub fn backup_directory(&self) -> Option<String> {
        let subdirectory = self
            .content_dir("backup")
            .unwrap_or("dump")
            .trim_matches('/');
        let directory = self.directory()?.trim_end_matches('/');
        Some(format!("{directory}/{subdirectory}"))
    }
}

/// All storages by id. Like Proxmox VE, this skips malformed lines, and takes the last of two
/// sections with one id.
pub fn parse_storage_cfg(text: &str) -> BTreeMap<String, Storage> {
    let mut storages = BTreeMap::new();
    let mut section: Option<(String, Storage)> = None;
    for line in text.lines() {
        let is_indented = line.starts_with([' ', '\t']);
        let line = line.trim();

        if !is_indented || line.is_empty() {
            storages.extend(section.take());
            section = parse_section_header(line);
        } else if let Some((_, storage)) = &mut section {
            let (name, value) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
            storage
                .properties
                .insert(name.to_owned(), value.trim().to_owned());
        }
    }
    storages.extend(section);
    storages
}

/// Reads `type: id`.
fn parse_section_header(line: &str) -> Option<(String, Storage)> {
    let (kind, id) = line.split_once(':')?;
    let kind = kind.trim();
    let id = id.trim();
    if !is_word(kind) || !is_word(id) {
        return None;
    }

    let storage = Storage {
        kind: kind.to_owned(),
        properties: BTreeMap::new(),
    };
    Some((id.to_owned(), storage))
}

fn is_word(text: &str) -> bool {
    !text.is_empty() && !text.starts_with('#') && !text.contains(char::is_whitespace)
}

/// What differs between the platforms in defining storages and backup jobs.
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct StorageApi {
    platform: Platform,
    pub types: &'static [StorageType],
    /// The property by which a backup prunes a storage, unless its job has the option of that name.
    /// `vzdump.conf` has its default.
    pub retention_property: &'static str,
    /// A backup prunes a storage even if nobody has set that property.
    pub prunes_by_default: bool,
    /// Pruning spares an archive that is marked as protected.
    pub has_protected_backups: bool,
    /// The content types that a directory for guests takes beyond those of every platform.
    pub extra_content: &'static [&'static str],
    /// The installer may leave the storage `local` without the content type `images`.
    pub local_may_lack_images: bool,
    /// Backup jobs have ids ([`crate::backup_jobs`]). Otherwise they are lines of a crontab.
    pub has_job_ids: bool,
    /// `pvesm set` has the option `delete`.
    pub can_delete_properties: bool,
    /// `pvesm` takes a password or a keyring.
    pub takes_secrets: bool,
}

pub const PVE3_STORAGES: StorageApi = StorageApi {
    platform: Platform::Pve3,
    types: PVE3_STORAGE_TYPES,
    retention_property: "maxfiles",
    prunes_by_default: true,
    has_protected_backups: false,
    extra_content: &[],
    local_may_lack_images: false,
    has_job_ids: false,
    can_delete_properties: false,
    takes_secrets: false,
};

/// See docs/dev/facts-pve-9.md 6.4.
pub const PVE9_STORAGES: StorageApi = StorageApi {
    platform: Platform::Pve9,
    types: PVE9_STORAGE_TYPES,
    retention_property: "prune-backups",
    prunes_by_default: false,
    has_protected_backups: true,
    extra_content: &["import", "snippets"],
    local_may_lack_images: true,
    has_job_ids: true,
    can_delete_properties: true,
    takes_secrets: true,
};

impl StorageApi {
    /// The start of the command that defines a storage, without its properties.
    pub fn add_command(&self, id: &str, kind: &str) -> Command {
        match self.platform {
            Platform::Pve3 => Command::new("pvesm").args(["add", id, "-type", kind]),
            Platform::Pve9 => Command::new("pvesm").args(["add", kind, id]),
        }
    }

    /// The properties of a directory on `MooseFS` that are set again if they differ.
    pub fn enforced_properties(&self) -> Properties {
        match self.platform {
            Platform::Pve3 => Vec::new(),
            // Keeps the storage offline on a node where nothing is mounted.
            Platform::Pve9 => vec![("is_mountpoint", MOOSEFS_MOUNT_POINT.to_owned())],
        }
    }

    /// The properties with which the work of creating a disk image does not grow with its size.
    pub fn thin_image_properties(&self) -> Properties {
        match self.platform {
            Platform::Pve3 => Vec::new(),
            // The default flushes eight times per GiB, which on MooseFS exceeds Proxmox's time limits.
            Platform::Pve9 => vec![("preallocation", "off".to_owned())],
        }
    }

    /// The value of [`Self::retention_property`] that keeps `count` archives of each guest, or
    /// [`KEEP_ALL`].
    pub fn retention(&self, count: u32) -> String {
        match (self.platform, count) {
            (Platform::Pve3, _) => count.to_string(),
            (Platform::Pve9, KEEP_ALL) => "keep-all=1".to_owned(),
            (Platform::Pve9, _) => format!("keep-last={count}"),
        }
    }

    /// A value of that property that keeps what the `current` one and the `rules` of
    /// `backup.retention` keep. `None` if the current one does.
    pub fn raised_retention(&self, current: Option<&str>, rules: &str) -> Option<String> {
        match self.platform {
            Platform::Pve3 => raised_maxfiles(current, rules),
            Platform::Pve9 => raised_prune_backups(current, rules),
        }
    }
}

fn raised_maxfiles(current: Option<&str>, rules: &str) -> Option<String> {
    let wanted = *retention_counts(rules).get("keep-last")?;
    let current: u32 = current.unwrap_or("1").parse().ok()?;
    (current != KEEP_ALL && current < wanted).then(|| wanted.to_string())
}

fn raised_prune_backups(current: Option<&str>, rules: &str) -> Option<String> {
    let current = retention_counts(current?);
    if current.is_empty() || current.contains_key("keep-all") {
        return None;
    }

    let mut raised = current.clone();
    for (rule, count) in retention_counts(rules) {
        // Proxmox VE refuses this rule beside others.
        if rule == "keep-all" {
            return Some(rules.to_owned());
        }
        let kept = raised.entry(rule).or_default();
        *kept = count.max(*kept);
    }
    let parts: Vec<String> = raised
        .iter()
        .map(|(rule, count)| format!("{rule}={count}"))
        .collect();
    (raised != current).then(|| parts.join(","))
}

/// The rules in a value of `prune-backups` that keep anything.
fn retention_counts(rules: &str) -> BTreeMap<&str, u32> {
    rules
        .split(',')
        .filter_map(|rule| rule.trim().split_once('='))
        .filter_map(|(rule, count)| Some((rule, count.parse().ok()?)))
        .filter(|(_, count)| *count > 0)
        .collect()
}

/// The storages of the node at `root`.
pub fn of(root: &Sysroot) -> &'static StorageApi {
    of_platform(Platform::of(root))
}

pub fn of_platform(platform: Platform) -> &'static StorageApi {
    match platform {
        Platform::Pve3 => &PVE3_STORAGES,
        Platform::Pve9 => &PVE9_STORAGES,
    }
}

/// The commands that define a new storage.
///
/// `pvesm add` mounts a storage at once unless it is disabled, and a dead NAS would block that. So
/// a NAS is added disabled, and enabled by a second command.
pub fn add(api: &StorageApi, id: &str, kind: &str, properties: &[(&str, String)]) -> Vec<Command> {
    if kind == NFS_TYPE {
        return vec![add_disabled(api, id, kind, properties), enable(id)];
    }
    vec![api.add_command(id, kind).args(as_options(properties))]
}

pub fn add_disabled(
    api: &StorageApi,
    id: &str,
    kind: &str,
    properties: &[(&str, String)],
) -> Command {
    api.add_command(id, kind)
        .args(as_options(properties))
        .args(["-disable", "1"])
}

pub fn enable(id: &str) -> Command {
    set(id, &[("disable", "0".to_owned())])
}

/// Has `pvesm add` or `pvesm set` read the storage's secret from standard input.
pub fn with_secret(command: Command, secret: Option<&StorageSecret>) -> Command {
    let Some(secret) = secret else { return command };
    let command = command.stdin(format!("{}\n", secret.value.trim_end()));
    match secret.option {
        "keyring" => command.args(["-keyring", "/dev/stdin"]),
        // Without a value, `pvesm` asks for it.
        _ => command.arg("-password"),
    }
}

/// The command that changes properties of a storage.
pub fn set(id: &str, properties: &[(&str, String)]) -> Command {
    Command::new("pvesm")
        .args(["set", id])
        .args(as_options(properties))
}

/// The command that deletes a volume.
pub fn free_volume(volume: &str) -> Command {
    Command::new("pvesm").args(["free", volume])
}

/// The command that mounts every NAS, as a side effect of reporting on it.
pub fn mount_all() -> Command {
    Command::new("pvesm").arg("status")
}

fn as_options(properties: &[(&str, String)]) -> Vec<String> {
    properties
        .iter()
        .flat_map(|(name, value)| {
            if value.starts_with('-') {
                // A negative number would look like an option.
                vec![format!("-{name}={value}")]
            } else {
                vec![format!("-{name}"), value.clone()]
            }
        })
        .collect()
}
