//! Runs recorded commands on nodes of stand-ins, and notes how their results differ from the
//! recordings.

use std::collections::BTreeMap;
use std::os::unix::process::ExitStatusExt;
use std::sync::Mutex;

use super::normalize::normalize;
use super::transcripts::{self, Record};
use crate::lab::Lab;
use crate::support::wait_until;

/// The directories that recorded commands name. A replay moves them below the node's root.
const TOP_DIRECTORIES: [&str; 5] = ["/etc/", "/mnt/", "/root/", "/tmp/", "/var/"];

/// All records, and what became of those that were replayed.
pub struct ReplayLog {
    pub records: Vec<Record>,
    /// By file and line: the difference, if there was one.
    results: Mutex<BTreeMap<(String, usize), Option<String>>>,
}

impl ReplayLog {
    pub fn new() -> Self {
        Self {
            records: transcripts::all(),
            results: Mutex::default(),
        }
    }

    pub fn record(&self, file: &str, line: usize) -> &Record {
        let found = self
            .records
            .iter()
            .find(|record| record.file == file && record.line == line);
        found.unwrap_or_else(|| panic!("no record begins at {file}.txt:{line}"))
    }

    pub fn was_replayed(&self, record: &Record) -> bool {
        self.results
            .lock()
            .unwrap()
            .contains_key(&(record.file.clone(), record.line))
    }

    pub fn differences(&self) -> Vec<String> {
        self.results
            .lock()
            .unwrap()
            .values()
            .flatten()
            .cloned()
            .collect()
    }
}

/// A node on which records are replayed.
#[derive(Clone, Copy)]
pub struct ReplayNode<'a> {
    pub lab: &'a Lab,
    pub name: &'a str,
    replay_log: &'a ReplayLog,
}

impl<'a> ReplayNode<'a> {
    /// Starts a node for the first time. Its keys are fakes, because real ones take long to make.
    pub fn boot(lab: &'a Lab, name: &'a str, replay_log: &'a ReplayLog) -> Self {
        let node = Self {
            lab,
            name,
            replay_log,
        };
        lab.install_script(name, "bin/openssl", "echo a fake key");
        node.must_run("mkdir root/.ssh && ssh-keygen -q -t ed25519 -N '' -f root/.ssh/id_rsa");
        node.must_run("service pve-cluster start");
        node
    }

    /// Runs a line that prepares a state.
    pub fn must_run(&self, line: &str) {
        self.lab.must_run(self.name, line);
    }

    /// Waits until a line succeeds.
    pub fn wait_for(&self, line: &str) {
        wait_until(&format!("{}: {line}", self.name), || {
            self.lab.shell(self.name, line).status.success()
        });
    }

    /// Waits until pmxcfs sees so many nodes online, with or without quorum.
    pub fn wait_for_members(&self, online: usize, is_quorate: bool) {
        wait_until(&format!("{} to see {online} nodes", self.name), || {
            let members = self.lab.read(self.name, "etc/pve/.members");
            members.matches("\"online\": 1").count() == online
                && members.contains("\"quorate\": 1") == is_quorate
        });
    }

    /// Replays the records that begin at these lines of a file.
    pub fn replay(&self, file: &str, lines: &[usize]) {
        self.replay_with(file, lines, &[]);
    }

    /// Like [`Self::replay`], but first makes `replacements` in the records, such as another node's
    /// name.
    pub fn replay_with(&self, file: &str, lines: &[usize], replacements: &[(&str, &str)]) {
        let replace = |text: &str| {
            replacements
                .iter()
                .fold(text.to_owned(), |text, (old, new)| text.replace(old, new))
        };
        for &line in lines {
            let record = self.replay_log.record(file, line);
            let command = replace(&record.command);
            let recorded = normalize(&replace(&format_result(
                record.code,
                &record.stdout,
                &record.stderr,
            )));
            let found = normalize(&self.run(&command));

            let mut difference = None;
            if found != recorded {
                difference = Some(format!(
                    "{file}.txt:{line}: $ {command}\nRECORDED {recorded}STAND-IN {found}"
                ));
            }
            let earlier = self
                .replay_log
                .results
                .lock()
                .unwrap()
                .insert((file.to_owned(), line), difference);
            assert!(earlier.is_none(), "{file}.txt:{line} is replayed twice");
        }
    }

    /// The result of a recorded command, as it would look on a node with its own root and address.
    fn run(&self, command: &str) -> String {
        let root = self.lab.root(self.name).display().to_string();
        // The root is itself below one of the directories, so a NUL stands for it until all are
        // replaced.
        let mut command = command.to_owned();
        for directory in TOP_DIRECTORIES {
            for before in [' ', '>'] {
                command = command.replace(
                    &format!("{before}{directory}"),
                    &format!("{before}\0{directory}"),
                );
            }
        }
        let output = self.lab.shell(
            self.name,
            &format!("umask 022; {}", command.replace('\0', &root)),
        );

        let code = output
            .status
            .code()
            .unwrap_or_else(|| 128 + output.status.signal().unwrap());
        let [stdout, stderr] =
            [output.stdout, output.stderr].map(|bytes| String::from_utf8(bytes).unwrap());
        let mut text = format_result(code, &stdout, &stderr).replace(&root, "");
        for node in &self.lab.nodes {
            for end in ['"', ' ', ')'] {
                text = text.replace(
                    &format!("{}{end}", node.loopback),
                    &format!("{}{end}", node.address),
                );
            }
        }
        text
    }
}

fn format_result(code: i32, stdout: &str, stderr: &str) -> String {
    format!("exit: {code}\n--- stdout\n{stdout}--- stderr\n{stderr}")
}
