//! SSH from the Master to the gateway, and the keys for it.

use std::time::{Duration, Instant};

use anyhow::Result;

use super::machine::{self, FOLDER, Machine};
use crate::cluster::disk;
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::runner::Command;
use crate::host::system::{Sysroot, System};
use crate::services::storage::schedule::GATEWAY;
use crate::site::gateway::Kind;

/// The key with which a Master logs in.
pub const MASTER: &str = "key";
/// The appliance's host key.
pub const HOST: &str = "host_key";

/// How long the machine may take to boot, and a command in it.
const LIMIT: Duration = Duration::from_mins(5);
/// The pause between two attempts to reach it.
const PAUSE: Duration = Duration::from_secs(2);
/// The exit code of ssh itself.
const SSH_FAILED: i32 = 255;

/// A pair of keys.
pub struct Key {
    /// PEM.
    pub private: String,
    /// As a line of `authorized_keys`.
    pub public: String,
}

impl Key {
    /// The pair of this name, if it was made.
    pub fn read(root: &Sysroot, name: &str) -> Option<Self> {
        let read = |ending| root.text(&format!("{FOLDER}/{name}{ending}")).ok();
        Some(Self {
            private: read("")?,
            public: read(".pub")?,
        })
    }

    /// Makes the pair of this name count as missing, so that [`Key::ensure`] replaces it.
    pub fn discard(root: &Sysroot, name: &str) -> Result<()> {
        files::remove(&root.path(&format!("{FOLDER}/{name}.pub")))
    }

    /// The pair of this name, made now if it is missing. The public half is written last, so a pair with it is whole.
    pub fn ensure(system: &System, name: &str) -> Result<Self> {
        let root = &system.root;
        if let Some(key) = Self::read(root, name) {
            return Ok(key);
        }
        // ssh-keygen sets modes, which the cluster's file system refuses.
        let folder = "/run/cias/gateway-key";
        files::remove_folder(&root.path(folder))?;
        files::make_folder(&root.path(folder), 0o700)?;
        let call = Command::new("ssh-keygen")
            .args(["-q", "-t", "ecdsa", "-b", "256", "-m", "PEM", "-N", ""]);
        system.runner.run(&call.args([
            "-C",
            "cias-gateway",
            "-f",
            &shown(root, &format!("{folder}/key")),
        ]))?;
        let read = |name| root.text(&format!("{folder}/{name}"));
        let key = Self {
            private: read("key")?,
            public: read("key.pub")?,
        };
        let write = |name: &str, text: &str| {
            files::write_shared(&root.path(&format!("{FOLDER}/{name}")), text)
        };
        write(name, &key.private)?;
        if name == HOST {
            write("known_hosts", &format!("* {}", key.public))?;
        }
        write(&format!("{name}.pub"), &key.public)?;
        disk::sync(root)?;
        files::remove_folder(&root.path(folder)).map(|()| key)
    }
}

fn shown(root: &Sysroot, path: &str) -> String {
    root.path(path).display().to_string()
}

impl Machine {
    /// A Zentyal is known by root's own list of hosts, to which a person has added it.
    fn ssh(&self, root: &Sysroot, line: &str) -> Command {
        let fixed = [
            "BatchMode=yes",
            "IdentitiesOnly=yes",
            "StrictHostKeyChecking=yes",
            "ConnectTimeout=20",
        ];
        let mut options = fixed.map(str::to_owned).to_vec();
        options.push(format!("BindAddress={}", self.site.network.vip));
        if self.gateway.kind == Kind::Appliance {
            options.push(format!(
                "UserKnownHostsFile={}",
                shown(root, &format!("{FOLDER}/known_hosts"))
            ));
            options.push("GlobalKnownHostsFile=/dev/null".to_owned());
        }
        Command::new("ssh")
            .args(["-T", "-i", &shown(root, &format!("{FOLDER}/{MASTER}"))])
            .args(options.iter().flat_map(|option| ["-o", option]))
            .args([&format!("root@{}", self.lan().address), line])
            .env("HOME", "/root")
            .limit(LIMIT)
    }

    /// Runs a line of the shell in it. When this returns, what the line has written is on the disk.
    pub fn run(&self, system: &System, line: &str, input: impl Into<Vec<u8>>) -> Result<()> {
        let output = system.runner.output(
            &self
                .ssh(&system.root, &format!("{line} && sync"))
                .stdin(input),
        )?;
        if output.code == 0 {
            return Ok(());
        }
        let said = output
            .stdout
            .lines()
            .rev()
            .find_map(|line| line.strip_prefix("ERROR "));
        let said = said.map_or_else(|| output.failure(), str::to_owned);
        Err(Class::Failed.error(format!("`{line}` failed in the guest {GATEWAY}: {said}")))
    }

    /// Starts it unless it runs, and waits for SSH. The inner error says why the Master does not get in.
    pub fn reach(&self, system: &System) -> Result<Result<(), String>> {
        if !machine::runs(&system.root) {
            system.log.say(&format!(
                "gateway: starts the guest {GATEWAY}, and waits for its SSH"
            ));
            machine::qm(system, "start", &[])?;
        }
        let begin = Instant::now();
        let mut tries = 0..LIMIT.as_secs() / PAUSE.as_secs();
        loop {
            let output = system.runner.output(&self.ssh(&system.root, "true"))?;
            if output.code != SSH_FAILED {
                return Ok(Ok(()));
            }
            let is_refused = ["Permission denied", "verification failed"]
                .iter()
                .any(|text| output.stderr.contains(text));
            if is_refused || tries.next().is_none() || begin.elapsed() > LIMIT {
                return Ok(Err(output.failure()));
            }
            system.runner.sleep(PAUSE)?;
        }
    }
}
