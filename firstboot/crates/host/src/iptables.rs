//! Reads and changes the kernel's packet filter.

use anyhow::Result;

use super::runner::{Command, Runner};
use super::system::Sysroot;

pub fn is_installed(root: &Sysroot) -> bool {
    root.exists("/sbin/iptables-restore") || root.exists("/usr/sbin/iptables-restore")
}

/// All rules of the table `filter`, each as a line that begins with `-A`.
pub fn rules(runner: &dyn Runner) -> Result<Vec<String>> {
    let saved = runner
        .run(&Command::new("iptables-save").args(["-t", "filter"]))?
        .stdout;
    Ok(saved
        .lines()
        .filter(|line| line.starts_with("-A "))
        .map(|line| line.trim().to_owned())
        .collect())
}

/// Applies all `lines` atomically, and leaves other rules alone.
pub fn restore(runner: &dyn Runner, lines: &[String]) -> Result<()> {
    let text = format!("*filter\n{}\nCOMMIT\n", lines.join("\n"));
    let command = Command::new("iptables-restore")
        .arg("--noflush")
        .stdin(text);

    // iptables 1.4.14 takes no lock. If two processes change the table at once, one fails without
    // changing anything, so try twice.
    if runner.output(&command)?.code == 0 {
        return Ok(());
    }
    runner.run(&command)?;
    Ok(())
}

/// A network namespace for tests of real rules and routes.
#[cfg(any(test, feature = "testing"))]
pub mod testing;
