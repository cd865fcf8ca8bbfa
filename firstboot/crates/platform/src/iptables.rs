//! Reads and changes the kernel's packet filter.
//!
//! Debian 13 has two backends with separate rules, and `pve-firewall` makes the legacy one the
//! default at some point of each boot (docs/dev/facts-pve-9.md 6.3). So that one is called by its
//! name.

use anyhow::Result;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};

use crate::Platform;

fn save_command(root: &Sysroot) -> Command {
    match Platform::of(root) {
        Platform::Pve3 => Command::new("iptables-save"),
        Platform::Pve9 => Command::new("iptables-legacy-save"),
    }
}

fn restore_command(root: &Sysroot) -> Command {
    match Platform::of(root) {
        Platform::Pve3 => Command::new("iptables-restore"),
        // Without `--wait` it fails while `pve-firewall` has the lock.
        Platform::Pve9 => Command::new("iptables-legacy-restore").arg("--wait=2"),
    }
}

pub fn is_installed(root: &Sysroot) -> bool {
    let restore = restore_command(root);
    ["/sbin", "/usr/sbin"]
        .iter()
        .any(|dir| root.exists(&format!("{dir}/{}", restore.program())))
}

/// All rules of the table `filter`, each as a line that begins with `-A`.
pub fn rules(system: &System) -> Result<Vec<String>> {
    let save = save_command(&system.root).args(["-t", "filter"]);
    let saved = system.runner.run(&save)?.stdout;
    Ok(saved
        .lines()
        .filter(|line| line.starts_with("-A "))
        .map(|line| line.trim().to_owned())
        .collect())
}

/// Applies all `lines` atomically, and leaves other rules alone.
pub fn restore(system: &System, lines: &[String]) -> Result<()> {
    let text = format!("*filter\n{}\nCOMMIT\n", lines.join("\n"));
    let command = restore_command(&system.root).arg("--noflush").stdin(text);

    // iptables 1.4.14 takes no lock. If two processes change the table at once, one fails without
    // changing anything, so try twice.
    if system.runner.output(&command)?.code == 0 {
        return Ok(());
    }
    system.runner.run(&command)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;
    use crate::programs::Pve9Fake;
    use crate::testing::mark_as_pve9;

    #[test]
    fn proxmox_ve_9_gets_the_legacy_backend_by_name() {
        let tree = Tree::from_text("/usr/sbin/iptables-legacy-restore = x\n");
        assert!(!is_installed(&tree.root()));
        mark_as_pve9(&tree.root());
        assert!(is_installed(&tree.root()));

        let fake = Pve9Fake::default();
        rules(&fake.on(tree.root())).unwrap();
        restore(&fake.on(tree.root()), &[]).unwrap();
        assert_eq!(
            fake.lines(),
            [
                "iptables-legacy-save -t filter",
                "iptables-legacy-restore --wait=2 --noflush"
            ]
        );
    }
}
