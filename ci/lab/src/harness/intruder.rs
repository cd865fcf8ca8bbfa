//! An unauthorized host on the segment that tries to get in through the enrolment port.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cias_host::files;
use cias_host::runner::{Command, HostRunner, Output, Runner};
use toml_edit::DocumentMut;

use super::ssh_node::SshNode;
use crate::site::LabSite;

/// The enrolment port of the lab's site.
const ENROL_PORT: &str = "7322";

/// What a shell prints for [`SHELL_PROBE`]; a mere echo of the input does not contain it.
const SHELL_MARK: &str = "LAB-42";
const SHELL_PROBE: &str = "echo LAB-$((6*7))\n";

/// The keys that the intruder tries.
pub(crate) struct IntruderKeys {
    /// The site's join key, which the install media carry.
    pub(crate) join: PathBuf,
    /// A key that nobody knows.
    pub(crate) wrong: PathBuf,
}

impl IntruderKeys {
    /// Takes the join key from the lab's site, and makes another.
    pub(crate) fn make(site: &LabSite, directory: &Path) -> Result<Self> {
        let keys = Self {
            join: directory.join("join-key"),
            wrong: directory.join("wrong-key"),
        };
        files::write(&keys.join, join_key(site)?, 0o600)?;
        for old in [keys.wrong.clone(), directory.join("wrong-key.pub")] {
            files::remove(&old)?;
        }
        let wrong = keys.wrong.display().to_string();
        let call = Command::new("ssh-keygen")
            .args(["-q", "-t", "ecdsa", "-b", "256", "-N", "", "-f", &wrong]);
        HostRunner::unrestricted().run(&call)?;
        Ok(keys)
    }
}

/// The private key that nodes of the lab's site join with, in PEM form.
pub(crate) fn join_key(site: &LabSite) -> Result<String> {
    let file = &site.file;
    let text =
        std::fs::read_to_string(file).with_context(|| format!("reading {}", file.display()))?;
    let document: DocumentMut = text.parse().context("parsing the lab's site")?;
    let key = document["site"]["secrets"]["join_key"]
        .as_str()
        .context("looking for site.secrets.join_key")?;
    Ok(key.to_owned())
}

/// Tries everything at the enrolment's port of `node`, and the join key at port 22; all of it
/// must fail.
pub(crate) fn assert_kept_out(node: SshNode, keys: &IntruderKeys) -> Result<()> {
    let join = &keys.join;
    let wrong = &keys.wrong;
    // The enrolment must run and accept the join key, or the attempts below would show nothing.
    let enrolment = try_ssh(node, join, ENROL_PORT, &[], &["true"], "")?;
    ensure!(
        !enrolment.stderr.contains("refused") && !enrolment.stderr.contains("denied"),
        "the join key found {enrolment:?}"
    );

    // Root's key at the usual port must give a shell, which shows that a shell would be noticed.
    let shell = try_ssh(node, node.key, "22", &[], &[], SHELL_PROBE)?;
    ensure!(
        shell.stdout.contains(SHELL_MARK),
        "found {shell:?}, wanted {SHELL_MARK} from a shell"
    );

    for (what, key, port, options, command, stdin) in [
        ("a wrong key", wrong, ENROL_PORT, &[][..], &["true"][..], ""),
        (
            "the join key at the usual port",
            join,
            "22",
            &[],
            &["true"],
            "",
        ),
        (
            "a command",
            join,
            ENROL_PORT,
            &[],
            &["sh", "-c", "'echo LAB-$((6*7))'"],
            "",
        ),
        ("a shell", join, ENROL_PORT, &[], &[], SHELL_PROBE),
        ("a terminal", join, ENROL_PORT, &["-tt"], &[], SHELL_PROBE),
        (
            "forwarding to the usual port",
            join,
            ENROL_PORT,
            &["-W", "127.0.0.1:22"],
            &[],
            "",
        ),
        (
            "files",
            join,
            ENROL_PORT,
            &["-s"],
            &["sftp"],
            "\0\0\0\x05\x01\0\0\0\x03",
        ),
    ] {
        let found = try_ssh(node, key, port, options, command, stdin)?;
        let got_in = found.stdout.contains(SHELL_MARK)
            || found.stdout.contains("SSH-2.0")
            || found.stdout.starts_with('\0');
        // The join key always runs the enrolment, whatever is asked for; without input it ends
        // quietly.
        ensure!(!got_in, "{what}: found {found:?}, wanted a refusal");

        let is_key = what.contains("key");
        ensure!(
            !is_key || found.stderr.contains("Permission denied"),
            "{what}: found {found:?}, wanted a denial"
        );
    }
    Ok(())
}

/// Sends `line` to the enrolment of `node` with the join key, and returns the answer.
pub(crate) fn send_to_enrolment(node: SshNode, keys: &IntruderKeys, line: &str) -> Result<String> {
    try_ssh(node, &keys.join, ENROL_PORT, &[], &["true"], line).map(|output| output.stdout)
}

fn try_ssh(
    node: SshNode,
    key: &Path,
    port: &str,
    options: &[&str],
    command: &[&str],
    stdin: &str,
) -> Result<Output> {
    let mut call = Command::new("ssh").args(["-p", port, "-i", &key.display().to_string()]);
    for option in [
        "StrictHostKeyChecking=no",
        "UserKnownHostsFile=/dev/null",
        "BatchMode=yes",
        "IdentitiesOnly=yes",
        "ConnectTimeout=30",
        "LogLevel=ERROR",
    ] {
        call = call.args(["-o", option]);
    }
    let call = call
        .args(options.iter().copied())
        .arg(format!("root@{}", node.address))
        .args(command.iter().copied());
    node.net.output(
        &call
            .stdin(stdin)
            .timeout(crate::wait::scaled(Duration::from_mins(2))),
    )
}
