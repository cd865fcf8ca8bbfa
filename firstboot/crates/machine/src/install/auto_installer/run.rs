//! Runs Proxmox's automated installer, and shows its progress.
#![expect(
    clippy::disallowed_methods,
    reason = "Proxmox's installer is watched while it runs, with failpoints of its own"
)]

use std::fs::File;
use std::process::Command;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::system::Sysroot;

use crate::install::unattended::watch_installer;

/// Proxmox's own program, whose place our wrapper has taken.
pub(super) const STOCK_INSTALLER: &str = "/usr/bin/proxmox-auto-installer.vendor";

/// Proxmox's script gives this file to `proxmox-post-hook` afterwards, which fails unless it holds
/// a valid answer.
const ANSWER_FILE: &str = "/run/automatic-installer-answers";

/// Runs the installer with `answer`. Success proves nothing: the installer also reports it when its
/// low-level part has died (docs/dev/facts-pve-9.md 3.4).
pub(super) fn run_installer(root: &Sysroot, answer: &str, show_line: &dyn Fn(&str)) -> Result<()> {
    files::write(&root.path(ANSWER_FILE), answer, 0o600)?;
    let input =
        File::open(root.path(ANSWER_FILE)).with_context(|| format!("opening {ANSWER_FILE}"))?;

    let mut command = Command::new(root.path(STOCK_INSTALLER));
    command.stdin(input);

    let mut last_error: Option<String> = None;
    let mut is_in_error = false;
    let status = watch_installer("proxmox-auto-installer", &mut command, |line| {
        log::debug!("{line}");
        // The installer lists the causes of some errors on the following lines.
        is_in_error &= line.starts_with("- ");
        if let Some(progress) = parse_progress(line) {
            show_line(&progress);
        } else if let Some(error) = line.strip_prefix("ERROR: ") {
            show_line(error);
            last_error = Some(error.to_owned());
            is_in_error = true;
        } else if is_in_error && let Some(error) = &mut last_error {
            show_line(line);
            error.push(' ');
            error.push_str(line);
        }
    })?;

    if status.success() {
        return Ok(());
    }
    let reason = last_error.unwrap_or_else(|| "Proxmox's installer ended without a reason".into());
    Err(ErrorClass::Failed.error(format!("{reason} ({status})")))
}

/// Turns `INFO: progress  33.2 % - extracting base system` into ` 33% extracting base system`.
fn parse_progress(line: &str) -> Option<String> {
    let (percent, text) = line.strip_prefix("INFO: progress ")?.split_once(" % - ")?;
    let (whole_percent, _) = percent.trim().split_once('.')?;
    Some(format!("{whole_percent:>3}% {text}"))
}

#[cfg(test)]
mod tests {
    use cias_host::testing::{Tree, assert_fails};

    use super::*;

    #[test]
    fn an_error_keeps_the_causes_that_are_listed_below_it() {
        // The shell stands in for the installer, and runs the answer as its script.
        let tree = Tree::from_text(&format!("/run/\n{STOCK_INSTALLER} -> /bin/sh\n"));
        let script = "echo 'ERROR: bootloader setup errors:\n\
                      - unable to update boot loader config\n\n- no cause' >&2; exit 1";
        assert_fails(
            run_installer(&tree.root(), script, &|_| ()),
            ErrorClass::Failed,
            "errors: - unable to update boot loader config (exit status: 1)",
        );
    }
}
