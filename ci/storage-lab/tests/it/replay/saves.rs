//! Replays the log between two saves onto the first, which must give the second.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use storage_lab::Daemon::Master;
use storage_lab::{Node, wait_until};

use super::recent_changes;
use crate::connection::Connection;
use crate::copies::shell;

/// The content of a metadata file.
pub struct Save(Vec<u8>);

impl Save {
    /// Has the running server save all that it has done so far.
    pub fn take(node: &Node) -> Result<Self> {
        const PORT: u16 = 9419;
        const REGISTER: u32 = 50;
        const AS_SUPERVISOR: &[u8] = b"\x04\0\x04\x39\x0a\xff\xff";
        const STORE_METADATA: u32 = 65;

        let last = synced_changes(node)?.lines().filter_map(number_of).max();
        let mut supervisor = Connection::open(node, PORT)?;
        supervisor.send(REGISTER, AS_SUPERVISOR)?;
        let path = node.state(Master).join("metadata.mfs.back");
        let mut save = Self(Vec::new());
        // The server ignores the request while an earlier save is ending.
        wait_until("a save", || {
            save.0 = fs::read(&path).unwrap_or_default();
            save.next_change() > last || supervisor.send(STORE_METADATA, &[]).is_err()
        })?;
        ensure!(save.next_change() > last, "the server has not saved");
        Ok(save)
    }

    fn next_change(&self) -> Option<u64> {
        Some(u64::from_be_bytes(self.0.get(8..16)?.try_into().ok()?))
    }

    /// Takes and returns the next save, and checks that this one and the log lead to it.
    pub fn check_replay(&self, node: &Node) -> Result<Self> {
        let next = Self::take(node)?;
        let numbers = self.next_change()..next.next_change();
        let log: String = synced_changes(node)?
            .split_inclusive('\n')
            .filter(|line| numbers.contains(&number_of(line)))
            .collect();

        let directory = tempfile::tempdir()?;
        let path = |name| directory.path().join(name);
        let settings = format!(
            "WORKING_USER = root\nWORKING_GROUP = root\nNICE_LEVEL = 0\nDATA_PATH = {}\n",
            directory.path().display()
        );
        fs::write(path("settings"), settings)?;
        fs::write(path("metadata.mfs.back"), &self.0)?;
        fs::write(path("changelog.0.mfs"), &log)?;
        fs::write(path("expected"), &next.0)?;
        node.run("mfsmaster", &[&"-f", &"-c", &path("settings"), &"restore"])
            .with_context(|| format!("replaying\n{log}"))?;

        let expected = records_of(node, &path("expected"))?;
        let replayed = records_of(node, &path("metadata.mfs"))?;
        ensure!(
            expected == replayed,
            "a replay of\n{log}gives {:#?} in place of {:#?}",
            &replayed - &expected,
            &expected - &replayed
        );
        Ok(next)
    }
}

fn number_of(line: &str) -> Option<u64> {
    line.split_once(':')?.0.parse().ok()
}

/// The log is written in the background, but the answer to a change waits for it.
fn synced_changes(node: &Node) -> Result<String> {
    shell(node, "chmod 777 .")?;
    Ok(recent_changes(node))
}

fn records_of(node: &Node, metadata: &Path) -> Result<BTreeSet<String>> {
    let dump = node.run("mfsmetadump", &[&metadata])?;
    Ok(dump.lines().map(str::to_owned).collect())
}

/// Runs a script in the mount, with MooseFS's tools in its path.
pub fn with_tools(node: &Node, script: &str) -> Result<String> {
    let tool = node.programs().find("mfsmount").context("no mfsmount")?;
    let directory = tool.with_file_name("");
    shell(
        node,
        &format!("PATH={}:$PATH\n{script}", directory.display()),
    )
}

/// Runs the first script, saves, and checks the replay of the second.
pub fn check_scripts(node: &Node, saved: &str, logged: &str) -> Result<()> {
    with_tools(node, saved)?;
    let save = Save::take(node)?;
    with_tools(node, logged)?;
    save.check_replay(node).map(drop)
}
