//! Chooses the driver behind `/dev/watchdog`.
//!
//! Kernel 2.6.32 has only one such device, and the first driver to load gets it. udev loads the
//! hardware's driver at each boot, so `softdog` has to displace it.

use super::WATCHDOG_DEVICE;
use crate::files;
use crate::runner::{Command, Runner};
use crate::system::Sysroot;

const SOFTDOG: &str = "softdog";

/// The hardware drivers that were unloaded since the boot, one per line.
const UNLOADED_DRIVERS_FILE: &str = "/run/cias/watchdog-drivers";

/// Gives the device to the hardware's driver or to `softdog`. The watchdog must not be armed.
///
/// This never fails. A driver that is in use stays, and its watchdog is used; if there is none,
/// `Watchdog::arm` reports that.
pub fn load_driver(root: &Sysroot, runner: &dyn Runner, wants_hardware: bool) {
    let modprobe = |args: &[&str]| {
        let command = Command::new("modprobe")
            .arg("-q")
            .args(args.iter().copied());
        if let Err(error) = runner.run(&command) {
            log::debug!("watchdog: {error:#}");
        }
    };
    let unload_softdog = || {
        if is_loaded(root, SOFTDOG) {
            modprobe(&["-r", SOFTDOG]);
        }
    };

    if wants_hardware {
        if let Some(unloaded) = root.read_trimmed(UNLOADED_DRIVERS_FILE) {
            unload_softdog();
            for driver in unloaded.lines() {
                modprobe(&[driver]);
            }
            if let Err(error) = files::remove(&root.path(UNLOADED_DRIVERS_FILE)) {
                log::warn!("watchdog: {error:#}");
            }
        }
    } else {
        let drivers = loaded_hardware_drivers(root);
        if !drivers.is_empty() {
            if let Err(error) =
                files::write(&root.path(UNLOADED_DRIVERS_FILE), drivers.join("\n"), 0o644)
            {
                log::warn!("watchdog: {error:#}");
            }
            // Newer kernels can load both, and then `softdog` has the second device.
            unload_softdog();
            for driver in &drivers {
                modprobe(&["-r", driver]);
            }
        }
    }

    // udev may remove the device of an unloaded driver only later.
    let is_vacated = root.exists(UNLOADED_DRIVERS_FILE) && !is_loaded(root, SOFTDOG);
    if is_vacated || !root.exists(WATCHDOG_DEVICE) {
        modprobe(&[SOFTDOG]);
    }
}

/// The loaded watchdog modules of the running kernel, except `softdog`.
fn loaded_hardware_drivers(root: &Sysroot) -> Vec<String> {
    let release = root
        .read_trimmed("/proc/sys/kernel/osrelease")
        .unwrap_or_default();
    let files = root.list_dir(&format!("/lib/modules/{release}/kernel/drivers/watchdog"));
    let modules = files
        .iter()
        .filter_map(|file| Some(file.split_once(".ko")?.0.replace('-', "_")));

    // In newer kernels, the module `watchdog` is the common core. IPMI's is in another directory.
    modules
        .chain(["ipmi_watchdog".to_owned()])
        .filter(|module| {
            ![SOFTDOG, "watchdog"].contains(&module.as_str()) && is_loaded(root, module)
        })
        .collect()
}

/// A module that is built into the kernel has no such file, and cannot be unloaded either.
fn is_loaded(root: &Sysroot, module: &str) -> bool {
    root.exists(&format!("/sys/module/{module}/initstate"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runner::fake::Fake;
    use crate::testing::Tree;
    use crate::testing::cluster::put;

    const DRIVERS: [&str; 2] = ["hpwdt", SOFTDOG];

    /// A server whose device belongs to this driver.
    fn server(driver: Option<&str>) -> Tree {
        let tree = Tree::from_text("/proc/sys/kernel/osrelease = 2.6.32-27-pve\n/run/cias/\n");
        for module in ["hpwdt", "iTCO_wdt", SOFTDOG] {
            put(
                &tree.root().path(&format!(
                    "/lib/modules/2.6.32-27-pve/kernel/drivers/watchdog/{module}.ko"
                )),
                "",
            );
        }
        if let Some(driver) = driver {
            load(&tree.root(), driver);
        }
        tree
    }

    fn load(root: &Sysroot, driver: &str) {
        if !root.exists(WATCHDOG_DEVICE) {
            put(&root.path(WATCHDOG_DEVICE), driver);
            put(
                &root.path(&format!("/sys/module/{driver}/initstate")),
                "live",
            );
        }
    }

    /// A stand-in for modprobe on kernel 2.6.32, where a second driver does not load.
    fn modprobe(tree: &Tree) -> Fake {
        let mut fake = Fake::default();
        for driver in DRIVERS {
            let root = tree.root();
            fake = fake.does(&format!("modprobe -q {driver}"), move || {
                load(&root, driver);
            });
            let root = tree.root();
            fake = fake.does(&format!("modprobe -q -r {driver}"), move || {
                files::remove_dir_all(&root.path(&format!("/sys/module/{driver}"))).unwrap();
                files::remove(&root.path(WATCHDOG_DEVICE)).unwrap();
            });
        }
        fake
    }

    #[test]
    fn softdog_has_the_device_unless_the_site_asks_for_hardware_that_is_there() {
        for (at_boot, hardware) in [(Some("hpwdt"), "hpwdt"), (None, SOFTDOG)] {
            let tree = server(at_boot);
            for (wants_hardware, wanted) in [
                (true, hardware),
                (false, SOFTDOG),
                (false, SOFTDOG),
                (true, hardware),
            ] {
                load_driver(&tree.root(), &modprobe(&tree), wants_hardware);
                assert_eq!(
                    tree.root().read_trimmed(WATCHDOG_DEVICE).as_deref(),
                    Some(wanted),
                    "{at_boot:?}, {wants_hardware}"
                );
            }
        }
    }

    #[test]
    fn a_device_that_needs_no_change_is_left_alone() {
        for tree in [
            server(Some(SOFTDOG)),
            Tree::from_text(&format!("{WATCHDOG_DEVICE} = of no module\n")),
        ] {
            let fake = Fake::default();
            load_driver(&tree.root(), &fake, false);
            assert_eq!(fake.lines(), [""; 0]);
        }
    }
}
