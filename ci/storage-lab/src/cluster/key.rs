//! The storage key of a node.

use std::fs;
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::{Daemon, Node};

pub const STORAGE_KEY: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";

impl Node {
    pub fn key_file(&self) -> PathBuf {
        self.path("storage.key")
    }

    /// Replaces the key file in one step, because the daemons read it for each connection.
    pub fn write_key_file(&self, text: &str) -> Result<()> {
        let temporary = self.path("storage.key.new");
        fs::write(&temporary, text)?;
        Ok(fs::rename(temporary, self.key_file())?)
    }

    /// From their next start, the daemons prove [`STORAGE_KEY`] and admit nobody without it.
    pub fn require_key(&self) -> Result<()> {
        self.write_key_file(&format!("send {STORAGE_KEY}\naccept {STORAGE_KEY}\n"))?;
        // The mount has its own `/proc`, through which the usual paths do not lead.
        let path = format!("/run/{}/storage.key", self.name);
        for daemon in Daemon::ALL {
            let setting = match daemon {
                Daemon::Mount => "mfskeyfile=",
                _ => "STORAGE_KEY_FILE = ",
            };
            self.set(daemon, &format!("{setting}{path}"))?;
        }
        Ok(())
    }

    /// Begins a connection as this node's daemons would: with the proof, if the node has a key file.
    pub fn prove_key(&self, stream: &TcpStream) -> Result<()> {
        if !self.key_file().exists() {
            return Ok(());
        }
        let prover = self
            .program(Daemon::Master)?
            .with_file_name("mfssupervisor");
        let output = Command::new(prover)
            .arg("-K")
            .arg(self.key_file())
            .stdin(OwnedFd::from(stream.try_clone()?))
            .output()
            .context("starting mfssupervisor")?;
        ensure!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(())
    }
}
