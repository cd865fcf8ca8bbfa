//! Asks the host's apt about packages.

use anyhow::Result;
use cias_host::runner::{Command, Runner};

use super::BuildWorkspace;

/// The versions that apt would install, one line a package.
pub(super) fn candidate_versions(workspace: &BuildWorkspace, packages: &[&str]) -> Result<String> {
    let output = workspace
        .host
        .run(
            &Command::new("apt-cache")
                .arg("policy")
                .args(packages.iter().copied()),
        )?
        .stdout;

    let is_name_or_candidate =
        |line: &&str| !line.starts_with(' ') || line.trim_start().starts_with("Candidate:");
    let lines: Vec<&str> = output.lines().filter(is_name_or_candidate).collect();
    anyhow::ensure!(
        lines.len() >= 2 * packages.len(),
        "apt knows not all of {packages:?}: run `apt-get update`"
    );
    Ok(lines.join("\n"))
}
