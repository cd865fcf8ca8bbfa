//! Processor, memory, the firmware's description of the server, and the version of Proxmox VE.

use cias_host::system::Sysroot;
use cias_host::watchdog;
use cias_platform::packages;
use serde::{Deserialize, Serialize};

/// Processor, memory, firmware and software of a server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hardware {
    /// The processor's name.
    pub cpu: Option<String>,
    /// Logical processors.
    pub cpus: usize,
    /// The processor runs 64-bit code (flag `lm`).
    pub cpu_64_bit: bool,
    /// The processor's virtualisation: `vmx` or `svm`.
    pub virtualisation: Option<String>,
    /// Memory that the kernel manages, in bytes.
    pub memory: u64,
    /// The manufacturer, according to the firmware.
    pub vendor: Option<String>,
    /// The model, according to the firmware.
    pub product: Option<String>,
    /// The serial number, according to the firmware. Only root can read it.
    pub serial: Option<String>,
    /// Version of the package pve-manager.
    pub pve_version: Option<String>,
    /// Release of the running kernel.
    pub kernel: Option<String>,
    /// The watchdog whose driver is loaded.
    pub watchdog: Option<String>,
}

impl Hardware {
    /// Reads `/proc`, the firmware's table in `/sys/class/dmi/id` and dpkg's status file.
    pub fn read(root: &Sysroot) -> Self {
        let cpuinfo = root.read_trimmed("/proc/cpuinfo").unwrap_or_default();
        let flags: Vec<&str> = field_value(&cpuinfo, "flags")
            .unwrap_or_default()
            .split_whitespace()
            .collect();
        let dmi = |name: &str| {
            root.read_trimmed(&format!("/sys/class/dmi/id/{name}"))
                .filter(|text| !cias_site::is_placeholder(text))
        };
        Self {
            cpu: field_value(&cpuinfo, "model name").map(ToOwned::to_owned),
            cpus: cpuinfo
                .lines()
                .filter(|line| line.starts_with("processor"))
                .count(),
            cpu_64_bit: flags.contains(&"lm"),
            virtualisation: ["vmx", "svm"]
                .into_iter()
                .find(|flag| flags.contains(flag))
                .map(ToOwned::to_owned),
            memory: total_memory(&root.read_trimmed("/proc/meminfo").unwrap_or_default()),
            vendor: dmi("sys_vendor"),
            product: dmi("product_name"),
            serial: dmi("product_serial"),
            pve_version: root
                .read_trimmed(packages::DPKG_STATUS_FILE)
                .and_then(|status| installed_version(&status, "pve-manager")),
            kernel: root.read_trimmed("/proc/sys/kernel/osrelease"),
            watchdog: watchdog::device_name(root),
        }
    }
}

/// The first value of `key` in lines of `key : value`.
fn field_value<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    text.lines().find_map(|line| {
        let (name, value) = line.split_once(':')?;
        (name.trim() == key).then(|| value.trim())
    })
}

/// `MemTotal` in bytes; the kernel's "kB" are KiB.
fn total_memory(meminfo: &str) -> u64 {
    field_value(meminfo, "MemTotal")
        .and_then(|total| total.strip_suffix("kB"))
        .and_then(|kib| kib.trim().parse::<u64>().ok())
        .map_or(0, |kib| kib * 1024)
}

/// The version of an installed package.
fn installed_version(status: &str, package: &str) -> Option<String> {
    let found = packages::parse_status(status).find(|found| found.name == package)?;
    found.has_files().then(|| found.version.to_owned())
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;

    #[test]
    fn a_real_looking_server_is_read() {
        let tree = Tree::from_fixture("server-two-bnx2");
        let found = Hardware::read(&tree.root());
        assert_eq!(found.cpus, 2);
        assert!(found.cpu_64_bit);
        assert_eq!(found.virtualisation.as_deref(), Some("vmx"));
        assert_eq!(found.memory, 8_174_352 * 1024);
        assert_eq!(found.serial.as_deref(), Some("CZ3104ABCD"));
        assert_eq!(found.pve_version.as_deref(), Some("3.2-4"));
    }

    #[test]
    fn what_firmware_writes_by_default_is_no_serial_number() {
        let tree = Tree::from_text("/sys/class/dmi/id/product_serial = To Be Filled By O.E.M.\n");
        assert_eq!(Hardware::read(&tree.root()).serial, None);
    }

    #[test]
    fn a_package_that_was_removed_has_no_version() {
        let status = "Package: a\nStatus: install ok installed\nVersion: 1\n\nPackage: pve-manager\nStatus: deinstall ok config-files\nVersion: 3.2-4\n";
        assert_eq!(installed_version(status, "pve-manager"), None);
        assert_eq!(installed_version(status, "a").as_deref(), Some("1"));
    }

    #[test]
    fn a_package_keeps_its_version_on_hold_and_during_an_upgrade() {
        for state in [
            "hold ok installed",
            "install ok unpacked",
            "install ok triggers-pending",
        ] {
            let status = format!("Package: a\nStatus: {state}\nVersion: 1\n");
            assert_eq!(
                installed_version(&status, "a").as_deref(),
                Some("1"),
                "{state}"
            );
        }
    }
}
