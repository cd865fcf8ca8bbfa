//! The joining node's session with the Master: one ssh connection to the enrolment's own sshd, with
//! the site's join key and that sshd's host key pinned. The session lasts as long as the join.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::runner::{CancelToken, Command, RunningCommand};
use cias_host::system::System;
use cias_site::Site;

use super::trust;
use crate::enrol::kept_key;
use crate::enrol::protocol::{self, JoinRequest, JoinWelcome, MasterMessage, NodeMessage};

/// On a tmpfs, so that the join key does not survive a power cut.
const SESSION_DIR: &str = "/run/cias/join";

/// The Master's name in our `known_hosts`, whatever its address.
const HOST_KEY_ALIAS: &str = "cias-enrol";

/// Covers this join and all that are queued before it.
const SESSION_TIMEOUT: Duration = Duration::from_hours(2);

pub(crate) struct JoinSession {
    ssh: RunningCommand,
    master: Ipv4Addr,
    _key: TemporaryKeyFile,
}

/// The file with the join key, which is removed with the session.
struct TemporaryKeyFile(PathBuf);

impl Drop for TemporaryKeyFile {
    fn drop(&mut self) {
        // A failure does no harm: the file is in memory, for root alone, and the next session
        // replaces it.
        let _ = files::remove(&self.0);
    }
}

impl JoinSession {
    pub(crate) fn open(system: &System, site: &Site, master: Ipv4Addr) -> Result<Self> {
        let path = |name: &str| system.root.path(&format!("{SESSION_DIR}/{name}"));
        let key = path("key");
        let known_hosts = path("known_hosts");
        files::create_dir(&system.root.path(SESSION_DIR), 0o700)?;

        // A node that was removed has no join key any more, and the Master accepts its root's key
        // instead.
        let secret = match kept_key::find_join_key(&system.root, site)? {
            Some(key) => key,
            None => system.root.read_text(trust::ROOT_PRIVATE_KEY)?,
        };
        files::write(&key, format!("{}\n", secret.trim()), 0o600)?;
        let host_key = site.secrets.enrol_host_key_public.trim();
        let pinned = format!("{HOST_KEY_ALIAS} {host_key}\n");
        files::write(&known_hosts, pinned, 0o600)?;

        let mut ssh = Command::new("ssh").args(["-T", "-p", &site.enrol.port.to_string(), "-i"]);
        ssh = ssh.arg(key.display().to_string());
        for option in [
            "BatchMode=yes",
            "IdentitiesOnly=yes",
            "StrictHostKeyChecking=yes",
            &format!("UserKnownHostsFile={}", known_hosts.display()),
            "GlobalKnownHostsFile=/dev/null",
            &format!("HostKeyAlias={HOST_KEY_ALIAS}"),
            "ConnectTimeout=30",
            "ServerAliveInterval=10",
            "ServerAliveCountMax=3",
        ] {
            ssh = ssh.args(["-o", option]);
        }
        let ssh = ssh
            .arg(format!("root@{master}"))
            .env("HOME", "/root")
            .current_dir("/")
            .timeout(SESSION_TIMEOUT);
        Ok(Self {
            ssh: system.runner.converse(&ssh)?,
            master,
            _key: TemporaryKeyFile(key),
        })
    }

    /// Sends the request, and waits until the Master admits this node. Reasons for waiting go to
    /// `on_wait`.
    pub(crate) fn request_admission(
        mut self,
        request: JoinRequest,
        on_wait: impl Fn(&str) -> Result<()>,
    ) -> Result<(Self, JoinWelcome)> {
        // If this fails, the session has ended, and the reason follows below.
        let _ = self.send(&NodeMessage::Request(request));
        loop {
            match self.receive()? {
                Some(MasterMessage::Wait(reason)) => {
                    on_wait(&cias_site::escape_invisible(&reason))?;
                }
                Some(MasterMessage::Welcome(welcome)) => return Ok((self, welcome)),
                Some(MasterMessage::Refused(refused)) => {
                    let class = if refused.is_final {
                        ErrorClass::Refused
                    } else {
                        ErrorClass::TryLater
                    };
                    let reason = cias_site::escape_invisible(&refused.reason);
                    return Err(class.error(format!(
                        "the Master at {} refused this node: {reason}",
                        self.master
                    )));
                }
                Some(MasterMessage::Confirmed) => {
                    return Err(ErrorClass::BadInput.error(format!(
                        "the Master at {} confirmed a join that was not begun: use the same version of cias-firstboot on both",
                        self.master
                    )));
                }
                None => return Err(self.into_ended_error()),
            }
        }
    }

    /// A signal that is set once the session has ended.
    pub(crate) fn ended_signal(&self) -> CancelToken {
        self.ssh.exit_token()
    }

    pub(crate) fn send(&mut self, message: &NodeMessage) -> Result<()> {
        protocol::write_message(&mut self.ssh.input(), message)
    }

    /// Tells the Master that this node has joined, and returns whether the Master confirms it. A
    /// session that has ended does no harm: what counts is `.members`.
    pub(crate) fn report_joined(mut self) -> bool {
        if self.send(&NodeMessage::Joined).is_err() {
            return false;
        }
        matches!(self.receive(), Ok(Some(MasterMessage::Confirmed)))
    }

    fn receive(&mut self) -> Result<Option<MasterMessage>> {
        protocol::read_message(&mut self.ssh.output())
            .with_context(|| format!("talking with the Master at {}", self.master))
    }

    /// The error for a session that the Master has ended.
    fn into_ended_error(self) -> anyhow::Error {
        let master = self.master;
        match self.ssh.end() {
            Ok(output) => ErrorClass::TryLater.error(format!(
                "the Master at {master} ended the session (ssh's exit code {}: {}): it may be down or be another node by now, and it is tried again",
                output.code,
                output.stderr_summary()
            )),
            Err(error) => error,
        }
    }
}
