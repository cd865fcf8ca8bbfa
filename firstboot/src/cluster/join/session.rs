//! The joining node's session with the Master: one ssh connection to the enrolment's own sshd, with
//! the site's join key and that sshd's host key pinned. The session lasts as long as the join.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};

use super::trust;
use crate::cluster::enrol::protocol::{self, Ask, FromMaster, FromNode, Welcome};
use crate::host::files;
use crate::host::outcome::Class;
use crate::host::runner::{Cancel, Command, Dialog};
use crate::host::system::System;
use crate::site::Site;
use crate::site::keys::FORGOTTEN;

/// On a tmpfs, so that the join key does not survive a power cut.
const FOLDER: &str = "/run/cias/join";

/// The Master's name in our `known_hosts`, whatever its address.
const ALIAS: &str = "cias-enrol";

/// Covers this join and all that are queued before it.
const LIMIT: Duration = Duration::from_hours(2);

pub struct Session {
    conversation: Dialog,
    master: Ipv4Addr,
    _key: KeyFile,
}

/// The file with the join key, which is removed with the session.
struct KeyFile(PathBuf);

impl Drop for KeyFile {
    fn drop(&mut self) {
        // A failure does no harm: the file is in memory, for root alone, and the next session
        // replaces it.
        let _ = files::remove(&self.0);
    }
}

impl Session {
    pub fn open(system: &System, site: &Site, master: Ipv4Addr) -> Result<Self> {
        let path = |name: &str| system.root.path(&format!("{FOLDER}/{name}"));
        let key = path("key");
        let known_hosts = path("known_hosts");
        files::make_folder(&system.root.path(FOLDER), 0o700)?;

        // A node that was removed has no join key any more, and the Master accepts its root's key
        // instead.
        let lacks_join_key = site.secrets.join_key == FORGOTTEN;
        let secret = if lacks_join_key {
            system.root.text(trust::KEY)?
        } else {
            site.secrets.join_key.clone()
        };
        files::write(&key, format!("{}\n", secret.trim()), 0o600)?;
        files::write(
            &known_hosts,
            format!("{ALIAS} {}\n", site.secrets.enrol_host_key_public.trim()),
            0o600,
        )?;

        let mut ssh = Command::new("ssh").args(["-T", "-p", &site.enrol.port.to_string(), "-i"]);
        ssh = ssh.arg(key.display().to_string());
        for option in [
            "BatchMode=yes",
            "IdentitiesOnly=yes",
            "StrictHostKeyChecking=yes",
            &format!("UserKnownHostsFile={}", known_hosts.display()),
            "GlobalKnownHostsFile=/dev/null",
            &format!("HostKeyAlias={ALIAS}"),
            "ConnectTimeout=30",
            "ServerAliveInterval=10",
            "ServerAliveCountMax=3",
        ] {
            ssh = ssh.args(["-o", option]);
        }
        let ssh = ssh
            .arg(format!("root@{master}"))
            .env("HOME", "/root")
            .inside("/")
            .limit(LIMIT);
        Ok(Self {
            conversation: system.runner.converse(&ssh)?,
            master,
            _key: KeyFile(key),
        })
    }

    /// Sends the request, and waits until the Master admits this node. Reasons for waiting go to
    /// `on_wait`.
    pub fn ask(
        mut self,
        request: Ask,
        on_wait: impl Fn(&str) -> Result<()>,
    ) -> Result<(Self, Welcome)> {
        // If this fails, the session has ended, and the reason follows below.
        let _ = self.tell(&FromNode::Ask(request));
        loop {
            match self.hear()? {
                Some(FromMaster::Wait(reason)) => on_wait(&crate::site::visible(&reason))?,
                Some(FromMaster::Welcome(welcome)) => return Ok((self, welcome)),
                Some(FromMaster::Refused(refused)) => {
                    let class = if refused.is_final {
                        Class::Refused
                    } else {
                        Class::TryLater
                    };
                    let reason = crate::site::visible(&refused.reason);
                    return Err(class.error(format!(
                        "the Master at {} refused this node: {reason}",
                        self.master
                    )));
                }
                Some(FromMaster::Confirmed) => {
                    return Err(Class::BadInput.error(format!(
                        "the Master at {} confirmed a join that was not begun: use the same version of cias-firstboot on both",
                        self.master
                    )));
                }
                None => return Err(self.ended()),
            }
        }
    }

    /// A signal that is set once the session has ended.
    pub fn gone(&self) -> Cancel {
        self.conversation.gone()
    }

    pub fn tell(&mut self, message: &FromNode) -> Result<()> {
        protocol::tell(&mut self.conversation.input(), message)
    }

    /// Tells the Master that this node has joined, and returns whether the Master confirms it. A
    /// session that has ended does no harm: what counts is `.members`.
    pub fn confirmed(mut self) -> bool {
        if self.tell(&FromNode::Joined).is_err() {
            return false;
        }
        matches!(self.hear(), Ok(Some(FromMaster::Confirmed)))
    }

    fn hear(&mut self) -> Result<Option<FromMaster>> {
        protocol::hear(&mut self.conversation.output())
            .with_context(|| format!("talking with the Master at {}", self.master))
    }

    /// The error for a session that the Master has ended.
    fn ended(self) -> anyhow::Error {
        let master = self.master;
        match self.conversation.end() {
            Ok(output) => Class::TryLater.error(format!(
                "the Master at {master} ended the session (ssh's exit code {}: {}): it may be down or be another node by now, and it is tried again",
                output.code,
                output.complaint()
            )),
            Err(error) => error,
        }
    }
}
