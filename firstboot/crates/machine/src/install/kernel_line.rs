//! What the site says of the system disk's file system and sizes. The vendor's installer reads it from the
//! kernel line alone (docs/facts.md 2).

use std::path::Path;

use anyhow::{Context, Result};

use super::preinstall::WORK;
use cias_host::files;
use cias_host::runner::{Command, Runner};
use cias_site::Install;

/// Where programs read the kernel line.
const FILE: &str = "/proc/cmdline";

/// The line with the site's words behind those that it has. The installer takes the first of a kind, so what a
/// person types at the boot prompt comes before the site.
fn extended(line: &str, install: &Install) -> String {
    let sizes = install
        .sizes
        .iter()
        .map(|(name, gib)| format!("{name}={gib}"));
    let filesystem = (install.filesystem != "ext3").then(|| install.filesystem.clone());
    let words = std::iter::once(line.trim_end().to_owned())
        .chain(filesystem)
        .chain(sizes);
    // The installer finds only words that a blank or the end of the line follows.
    words.collect::<Vec<_>>().join(" ") + "\n"
}

/// Has the installer find the site's words in `/proc/cmdline`.
pub fn extend(runner: &dyn Runner, install: &Install) -> Result<()> {
    let line = std::fs::read_to_string(FILE).with_context(|| format!("reading {FILE}"))?;
    let longer = Path::new(WORK).join("cmdline");
    files::write(&longer, extended(&line, install), 0o644)?;
    runner.run(&Command::new("mount").args(["--bind", &longer.to_string_lossy(), FILE]))?;
    Ok(())
}

/// Gives `/proc/cmdline` back: the vendor's script unmounts `/proc` before it reboots.
pub fn give_back(runner: &dyn Runner) -> Result<()> {
    runner
        .run(&Command::new("umount").args(["-l", FILE]))
        .map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use cias_site::testing::example_with;

    #[test]
    fn the_sites_words_come_behind_those_of_the_kernel() {
        for (more, wanted) in [
            ("", "ro quiet\n"),
            ("filesystem = \"ext4\"", "ro quiet ext4\n"),
            ("hdsize = 100\nmaxvz = 20", "ro quiet hdsize=100 maxvz=20\n"),
        ] {
            assert_eq!(
                extended("ro quiet\n", &example_with(more).install),
                wanted,
                "{more}"
            );
        }
    }
}
