//! What Proxmox's installer knows of this server. It notes disks, NICs and the kernel command line
//! once, and later reads only that note (docs/dev/facts-pve-9.md 3.1).

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_site::GeneralConfig;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::answer_file::zone_name;
use crate::facts::ServerFacts;
use crate::facts::disks::Disk;
use crate::install::kernel_cmdline;

const ENVIRONMENT_FILE: &str = "/run/proxmox-installer/run-env-info.json";
const LOCALE_FILE: &str = "/var/lib/proxmox-installer/locale-info.json";

/// The parts of [`ENVIRONMENT_FILE`] that are needed here.
#[derive(Deserialize)]
pub(super) struct InstallerEnvironment {
    /// A list for each disk, with the path in the second place.
    disks: Vec<Vec<Value>>,
    network: Network,
}

#[derive(Deserialize)]
struct Network {
    interfaces: BTreeMap<String, Interface>,
}

#[derive(Deserialize)]
struct Interface {
    /// Set for physical NICs, since Proxmox VE 9.1.
    pinned_id: Option<Value>,
}

/// The parts of [`LOCALE_FILE`] that are needed here.
#[derive(Deserialize)]
struct Locales {
    country: Map<String, Value>,
    kmap: Map<String, Value>,
    /// The time zones of each country.
    cczones: BTreeMap<String, Map<String, Value>>,
}

impl InstallerEnvironment {
    /// Has the installer look at the server again. It then knows the disks that came late, and none
    /// of the kernel arguments that it must not copy into the installed system.
    pub(super) fn refresh(system: &System) -> Result<Self> {
        files::remove(&system.root.path(ENVIRONMENT_FILE))?;
        let dump = |what: &str| {
            let command = Command::new("proxmox-low-level-installer").arg(what);
            system.runner.run(&command)
        };
        kernel_cmdline::with_boot_args_hidden(system, || dump("dump-env"))?;
        dump("dump-udev")?;
        read_json(&system.root, ENVIRONMENT_FILE)
    }

    /// Refuses a disk that the installer does not offer.
    pub(super) fn ensure_offers(&self, disk: &Disk) -> Result<()> {
        let path = disk.path.to_string_lossy();
        let mut offered = self.disks.iter().filter_map(|row| row.get(1)?.as_str());
        if offered.any(|offered| offered == path) {
            return Ok(());
        }
        Err(ErrorClass::Refused.error(format!(
            "Proxmox's installer does not offer {path} ({ENVIRONMENT_FILE}): nothing was written; \
             name another disk as install.disk in the site file and build the ISO again"
        )))
    }

    /// The name of the first NIC that the site uses and the installer knows.
    pub(super) fn first_known_nic(&self, facts: &ServerFacts) -> Result<String> {
        let mut names = facts.used_nics().map(|nic| nic.name.clone());
        names
            .find(|name| self.network.interfaces.contains_key(name))
            .ok_or_else(|| {
                ErrorClass::Refused.error(format!(
                    "Proxmox's installer knows none of the NICs that the site uses \
                     ({ENVIRONMENT_FILE}): nothing was written; check network.ports in the site file"
                ))
            })
    }

    /// Whether the installer can give the NICs names that last. An older one refuses that key of
    /// the answer file.
    pub(super) fn can_pin_nic_names(&self) -> bool {
        let mut interfaces = self.network.interfaces.values();
        interfaces.any(|interface| interface.pinned_id.is_some())
    }
}

/// The name that the NIC `name` will have in the installed system; `None` outside an installer that
/// renames NICs.
pub(crate) fn pinned_nic_name(root: &Sysroot, name: &str) -> Option<String> {
    let environment: InstallerEnvironment = read_json(root, ENVIRONMENT_FILE).ok()?;
    let interface = environment.network.interfaces.get(name)?;
    let id = interface.pinned_id.as_ref()?;
    Some(format!("nic{}", id.to_string().trim_matches('"')))
}

/// Fails for a country, keyboard or time zone that the installer would refuse.
pub(super) fn ensure_knows_locale(root: &Sysroot, site: &GeneralConfig) -> Result<()> {
    let locales: Locales = read_json(root, LOCALE_FILE)?;
    let zone = zone_name(&site.timezone);
    let mut zones = locales.cczones.values();
    let is_known_zone = zone == "UTC" || zones.any(|zones| zones.contains_key(zone));

    let (key, found) = if !locales.country.contains_key(&site.country) {
        ("country", &site.country)
    } else if !locales.kmap.contains_key(&site.keyboard) {
        ("keyboard", &site.keyboard)
    } else if !is_known_zone {
        ("timezone", &site.timezone)
    } else {
        return Ok(());
    };
    Err(ErrorClass::BadInput.error(format!(
        "site.toml: site.{key}: found {found:?}, which this installer does not have, wanted one in \
         {LOCALE_FILE}"
    )))
}

fn read_json<T: DeserializeOwned>(root: &Sysroot, path: &str) -> Result<T> {
    serde_json::from_str(&root.read_text(path)?).with_context(|| {
        format!("reading {path}, which differs from that of the known releases of Proxmox VE 9")
    })
}
