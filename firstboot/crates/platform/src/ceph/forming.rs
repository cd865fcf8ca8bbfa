//! Makes Ceph's daemons on this node, and its pool, with Proxmox's own commands.
//!
//! `pveceph` refuses to repeat what it has half done, so these functions clear that away first.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_host::{clock, files};
use cias_site::Network;
use cias_site::ceph::CephRelease;
use nix::unistd::Pid;
use serde::Deserialize;

use super::conf::CONF_LINK;
use super::needs::{PackageNeed, STORAGE_LIBRARY, knows_aes256k};
use super::{
    CEPH_CONF, COMMAND_TIMEOUT, CephConf, Osd, OsdId, daemon_dir, pveceph, run, run_pveceph,
};
use crate::init::{self, ServiceAction};
use crate::packages::{self, DPKG_STATUS_FILE, parse_status};
use crate::{apt, pmxcfs};

const DAEMON_PACKAGES: [&str; 4] = ["ceph-mon", "ceph-mgr", "ceph-osd", "ceph-volume"];

/// While this file exists, Proxmox VE counts Ceph as not installed.
const INSTALL_FLAG: &str = "/run/pve-ceph-install-flag";

const APT_SOURCES: &str = "/etc/apt/sources.list.d/ceph.sources";

const ADMIN_KEYRING: &str = "/etc/pve/priv/ceph.client.admin.keyring";
const BOOTSTRAP_KEYRING: &str = "/var/lib/ceph/bootstrap-osd/ceph.keyring";
const MONITOR_KEYRING: &str = "/etc/pve/priv/ceph.mon.keyring";

fn ceph_volume(words: &[&str]) -> Command {
    Command::new("ceph-volume")
        .arg("lvm")
        .args(words.iter().copied())
        .timeout(COMMAND_TIMEOUT)
}

/// A process that is changing Ceph or the packages on this node: the administrator's, or one that
/// has outlived its caller.
pub fn find_changing_process(root: &Sysroot) -> Option<Pid> {
    root.find_processes(is_changing).first().copied()
}

fn is_changing(words: &[&str]) -> bool {
    let is_interpreter = |name: &str| name == "perl" || name.starts_with("python");
    // The name of a script follows its interpreter and that program's options.
    let mut names = words
        .iter()
        .filter(|word| !word.starts_with('-'))
        .map(|word| word.rsplit('/').next().unwrap_or(word))
        .skip_while(|name| is_interpreter(name));
    match names.next() {
        Some("pveceph") => names.next() != Some("status"),
        Some("ceph-volume" | "dpkg" | "apt" | "apt-get") => true,
        // A worker of Proxmox VE takes the id of its task as its name.
        Some(name) => [":cephcreate", ":cephdestroy", ":cephfscreate"]
            .iter()
            .any(|task| name.contains(task)),
        None => false,
    }
}

/// The major version of Ceph, if all its daemons are completely installed.
pub fn installed_major(root: &Sysroot) -> Result<Option<u32>> {
    let status = root.read_text(DPKG_STATUS_FILE)?;
    // A package on hold counts too.
    let packages: Vec<_> = parse_status(&status)
        .filter(|it| DAEMON_PACKAGES.contains(&it.name) && it.state.ends_with("ok installed"))
        .collect();
    if packages.len() < DAEMON_PACKAGES.len() || root.exists(INSTALL_FLAG) {
        return Ok(None);
    }

    let version = packages[0].version;
    let major = version.split('.').next().unwrap_or(version).parse();
    major
        .map(Some)
        .with_context(|| format!("reading Ceph's version {version:?}"))
}

/// A key begins with its type, which for aes256k is 2, or `Ag` in Base64.
pub(super) fn has_aes256k_keys(root: &Sysroot) -> Result<bool> {
    Ok(pmxcfs::read_or_empty(root, ADMIN_KEYRING)?.contains("key = Ag"))
}

/// Whether this node has a Ceph, as from old install media, that cannot read the cluster's keys.
pub fn is_too_old_for_keys(root: &Sysroot) -> Result<bool> {
    let version = packages::version_of(root, "ceph-mon")?;
    Ok(version.is_some_and(|it| !knows_aes256k(&it)) && has_aes256k_keys(root)?)
}

/// Lets Proxmox VE use the cluster's keys. Does nothing if it can.
pub fn ensure_storage_library(system: &System) -> Result<()> {
    if has_aes256k_keys(&system.root)? {
        ensure_package(system, STORAGE_LIBRARY)?;
    }
    Ok(())
}

fn ensure_package(system: &System, need: PackageNeed) -> Result<()> {
    let PackageNeed { name, version } = need;
    let find_older = || -> Result<Option<String>> {
        Ok(packages::version_of(&system.root, name)?.filter(|it| !need.is_met_by(it)))
    };
    let Some(older) = find_older()? else {
        return Ok(());
    };

    // The repository that fails may be another one.
    let refreshed = apt::refresh_lists(system);
    let upgraded = apt::upgrade_package(system, name);
    if find_older()?.is_none() {
        return upgraded;
    }
    let cause = refreshed.and(upgraded).err();
    let cause = cause.unwrap_or_else(|| anyhow!("no repository has a newer one"));
    Err(cause.context(format!(
        "found {name} {older}, wanted {version} for this Ceph; without Proxmox's repository, \
         install it by hand"
    )))
}

/// Installs the newest Ceph of `release`, and the packages of Proxmox VE that go with it.
pub fn install(system: &System, release: CephRelease, repository: &str) -> Result<()> {
    ensure_package(system, PackageNeed::installer_of(release))?;

    // With any other value, `pveceph` would overwrite the administrator's mirror.
    let sources = files::read_editable(&system.root.path(APT_SOURCES))?.unwrap_or_default();
    let is_mirror = |line: &str| line.starts_with("URIs:") && !line.contains(".proxmox.com/");
    let repository = if sources.lines().any(is_mirror) {
        "manual"
    } else {
        repository
    };

    let command = pveceph(&["install", "--version", release.name()])
        .args(["--repository", repository])
        // apt asks whether to continue.
        .stdin("y\n");
    apt::install_with(system, &command)?;

    // A Ceph that is newer than CIAS may need more than `STORAGE_LIBRARY` says.
    if let Err(error) = apt::upgrade_package(system, STORAGE_LIBRARY.name) {
        log::warn!("ceph: {error:#}");
    }
    // `pveceph` has only pvedaemon and pveproxy load the new librados.
    let restart = Command::new("systemctl").args(["try-restart", "pvestatd"]);
    system.runner.run(&restart)?;
    Ok(())
}

/// Prepares a cluster that has never had a monitor for its first one.
pub fn initialise(system: &System, network: Network, replication: Network) -> Result<()> {
    let root = &system.root;
    // `pveceph` fills each keyring in two steps, and keeps one that it finds. With half of one, no
    // client could ever log in.
    for keyring in [ADMIN_KEYRING, MONITOR_KEYRING] {
        if !pmxcfs::read_or_empty(root, keyring)?.contains("[client.admin]") {
            files::remove(&root.path(keyring))?;
        }
    }
    if CephConf::read(root)?.is_none_or(|conf| conf.fsid().is_none()) {
        let command = pveceph(&["init", "--network", &network.to_string()])
            .args(["--cluster-network", &replication.to_string()]);
        system.runner.run(&command)?;
    }
    Ok(())
}

pub fn has_monitor_store(root: &Sysroot, name: &str) -> Result<bool> {
    root.try_exists(&daemon_dir("mon", name))
}

pub fn has_osds(root: &Sysroot) -> Result<bool> {
    Ok(!root.try_list_dir("/var/lib/ceph/osd")?.is_empty())
}

fn control(system: &System, unit: &str, action: ServiceAction) -> Result<()> {
    let failure = init::force(system, unit, action)?;
    ensure!(
        failure.is_empty(),
        "{unit} does not {}: {failure}",
        action.as_str()
    );
    Ok(())
}

/// After a few starts, systemd refuses for half an hour to start a unit of Ceph, even for a new
/// daemon of that name. The reset fails for a unit that is not loaded, which is harmless.
pub(super) fn forget_failures(system: &System, unit: &str) -> Result<()> {
    // Without `--all`, a pattern misses the stopped units, whose earlier starts still count.
    let reset = Command::new("systemctl").args(["reset-failed", "--all", unit]);
    system.runner.output(&reset)?;
    Ok(())
}

/// Makes a monitor that neither Ceph nor `ceph.conf` knows. An earlier store is kept, in a place
/// where Proxmox VE does not take it for a monitor.
pub fn create_monitor(system: &System, name: &str, address: Ipv4Addr) -> Result<()> {
    let root = &system.root;
    if has_monitor_store(root, name)? {
        let unit = format!("ceph-mon@{name}");
        control(system, &unit, ServiceAction::Stop)?;
        init::disable(system, &unit)?;
        forget_failures(system, &unit)?;
        let kept = format!("/var/lib/ceph/old-mon-{name}-{}", clock::unix_now());
        files::rename(&root.path(&daemon_dir("mon", name)), &root.path(&kept))?;
    }

    // The Master has the VIP in the same network, so the address must be named.
    run_pveceph(
        system,
        &["mon", "create", "--mon-address", &address.to_string()],
    )
}

/// `pveceph` enables a monitor last, when the quorum already depends on it.
pub fn start_monitor(system: &System, name: &str) -> Result<()> {
    // The store is synced, but a power cut may have undone the change of its owner. This fails for a
    // file that a running monitor has just deleted, which is harmless.
    let chown = Command::new("chown").args(["-R", "ceph:ceph", &daemon_dir("mon", name)]);
    system.runner.output(&chown)?;

    let unit = format!("ceph-mon@{name}");
    init::enable(system, &unit)?;
    control(system, &unit, ServiceAction::Start)
}

/// `pveceph` does this after the first monitor. Ceph warns for as long as it is left out.
pub fn refuse_insecure_clients(system: &System) -> Result<()> {
    let option = "auth_allow_insecure_global_id_reclaim";
    run(system, &["config", "set", "mon", option, "false"])
}

/// Whether a power cut has left this keyring without its contents.
pub(super) fn lacks_key(root: &Sysroot, keyring: &str) -> bool {
    let text = root.read_trimmed(keyring).unwrap_or_default();
    root.exists(keyring) && !text.contains("key")
}

pub(super) fn is_active(system: &System, unit: &str) -> Result<bool> {
    let command = Command::new("systemctl").args(["is-active", unit]);
    Ok(system.runner.output(&command)?.code == 0)
}

/// Makes a manager, unless one runs. Its directory holds only a copy of its key.
pub fn ensure_manager(system: &System, name: &str) -> Result<()> {
    let unit = format!("ceph-mgr@{name}");
    let keyring = format!("{}/keyring", daemon_dir("mgr", name));
    if lacks_key(&system.root, &keyring) {
        control(system, &unit, ServiceAction::Stop)?;
    }
    if is_active(system, &unit)? {
        return Ok(());
    }

    forget_failures(system, &unit)?;
    files::remove_dir_all(&system.root.path(&daemon_dir("mgr", name)))?;
    run_pveceph(system, &["mgr", "create"])
}

/// Makes a pool, and last its storage. Until that exists, this can be repeated.
pub fn create_pool(system: &System, name: &str) -> Result<()> {
    // The autoscaler would take minutes to merge Proxmox's 128 placement groups into these 32.
    let command = pveceph(&["pool", "create", name, "--size", "3", "--min_size", "2"])
        .args(["--pg_num", "32", "--pg_autoscale_mode", "on"])
        .args(["--add_storages", "1"]);
    system.runner.run(&command)?;
    Ok(())
}

/// A logical volume with the data, the database or the log of an OSD of any Ceph.
#[derive(Debug, Deserialize)]
pub struct OsdVolume {
    /// Empty for a database on a plain partition.
    #[serde(default)]
    devices: Vec<PathBuf>,
    tags: BTreeMap<String, String>,
    /// `block`, `db` or `wal`.
    #[serde(rename = "type")]
    kind: String,
}

impl OsdVolume {
    pub fn list(system: &System) -> Result<Vec<Self>> {
        let command = ceph_volume(&["list", "--format", "json"]).timeout(Duration::from_mins(2));
        let by_id: BTreeMap<String, Vec<Self>> = super::read_json_output(system, &command)?;
        Ok(by_id.into_values().flatten().collect())
    }

    pub fn is_on(&self, device: &Path) -> bool {
        self.devices.iter().any(|it| it == device)
    }

    pub fn holds_data_of(&self, osd: &Osd) -> bool {
        self.kind == "block" && self.belongs_to(osd)
    }

    /// `ceph-volume` tags a volume with its OSD only after it has made it.
    pub fn names_osd(&self) -> bool {
        self.tags.contains_key("ceph.osd_fsid")
    }

    pub fn belongs_to(&self, osd: &Osd) -> bool {
        self.tags.get("ceph.osd_fsid") == Some(&osd.uuid)
    }
}

/// **Overwrites** the disk, even where Proxmox's own check of it has failed.
pub fn create_osd(system: &System, disk: &Path) -> Result<()> {
    // `pveceph` fetches this key only if the file is missing.
    if lacks_key(&system.root, BOOTSTRAP_KEYRING) {
        files::remove(&system.root.path(BOOTSTRAP_KEYRING))?;
    }
    // The OSD may get the id of a dead one.
    forget_failures(system, "ceph-osd@*")?;
    run_pveceph(system, &["osd", "create", &disk.to_string_lossy()])
}

/// Has an OSD on a disk of this node run, now and after each boot.
pub fn activate_osd(system: &System, osd: &Osd) -> Result<()> {
    let root = &system.root;
    let id = osd.id.to_string();
    if osd.is_up() && root.exists(&format!("{}/block", daemon_dir("osd", &id))) {
        return Ok(());
    }
    forget_failures(system, &format!("ceph-osd@{id}"))?;
    if !root.try_exists(CONF_LINK)? {
        files::symlink(&root.path(CONF_LINK), CEPH_CONF)?;
    }
    system
        .runner
        .run(&ceph_volume(&["activate", &id, &osd.uuid]))?;
    Ok(())
}

pub fn stop_osd(system: &System, id: OsdId) -> Result<()> {
    control(system, &format!("ceph-osd@{id}"), ServiceAction::Stop)
}

/// **Destroys** the volumes of Ceph on the disk.
pub fn zap_disk(system: &System, disk: &Path) -> Result<()> {
    system
        .runner
        .run(&ceph_volume(&["zap", "--destroy", &disk.to_string_lossy()]))?;
    Ok(())
}

/// Neither `pveceph` nor systemd syncs keys and links. A sync of all file systems could hang on a NAS.
pub fn sync_system_disk(system: &System) -> Result<()> {
    system
        .runner
        .run(&Command::new("sync").args(["-f", "/etc", "/var/lib"]))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_only_names_or_watches_ceph_changes_nothing() {
        for (line, wanted) in [
            (
                "/usr/bin/perl|-T|/usr/bin/pveceph|osd|create|/dev/sdb",
                true,
            ),
            ("/usr/bin/python3.13|/usr/sbin/ceph-volume|lvm|create", true),
            ("/usr/bin/dpkg|--configure|--pending", true),
            ("apt|upgrade", true),
            ("task UPID:a:1:2:3:cephcreateosd:sdb:root@pam:", true),
            ("task UPID:a:1:2:3:cephfscreate:mine:root@pam:", true),
            ("watch|pveceph|status", false),
            ("/usr/bin/perl|-T|/usr/bin/pveceph|status", false),
            ("man|apt", false),
            (
                "tail|-f|/var/log/pve/tasks/3/UPID:a:1:2:3:cephcreateosd:sdb:",
                false,
            ),
            ("", false),
        ] {
            let words: Vec<&str> = line.split('|').collect();
            assert_eq!(is_changing(&words), wanted, "{line}");
        }
    }
}
