//! The session with the Master: one ssh to the enrolment's own sshd, with the site's join key and that sshd's
//! host key pinned. It lasts as long as the join.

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

/// In memory, so that it does not survive a power cut.
const FOLDER: &str = "/run/cias/join";

/// The Master's name in our list of host keys, whatever its address.
const ALIAS: &str = "cias-enrol";

/// The longest that a join may take, with all that join before it.
const LIMIT: Duration = Duration::from_hours(2);

/// The session.
pub struct Session {
    conversation: Dialog,
    master: Ipv4Addr,
    _key: KeyFile,
}

/// The file with the join key, which is removed with the session.
struct KeyFile(PathBuf);

impl Drop for KeyFile {
    fn drop(&mut self) {
        // A failure does no harm: the file is in memory, for root alone, and the next session replaces it.
        let _ = files::remove(&self.0);
    }
}

impl Session {
    /// Opens it to the Master at `master`.
    pub fn open(system: &System, site: &Site, master: Ipv4Addr) -> Result<Self> {
        let path = |name: &str| system.root.path(&format!("{FOLDER}/{name}"));
        let key = path("key");
        let known = path("known_hosts");
        files::make_folder(&system.root.path(FOLDER), 0o700)?;
        // A node that was removed has no join key any more, and the Master knows its own.
        let has_none = site.secrets.join_key == FORGOTTEN;
        let secret = if has_none {
            system.root.text(trust::KEY)?
        } else {
            site.secrets.join_key.clone()
        };
        files::write(&key, format!("{}\n", secret.trim()), 0o600)?;
        files::write(
            &known,
            format!("{ALIAS} {}\n", site.secrets.enrol_host_key_public.trim()),
            0o600,
        )?;
        let mut call = Command::new("ssh").args(["-T", "-p", &site.enrol.port.to_string(), "-i"]);
        call = call.arg(key.display().to_string());
        for option in [
            "BatchMode=yes",
            "IdentitiesOnly=yes",
            "StrictHostKeyChecking=yes",
            &format!("UserKnownHostsFile={}", known.display()),
            "GlobalKnownHostsFile=/dev/null",
            &format!("HostKeyAlias={ALIAS}"),
            "ConnectTimeout=30",
            "ServerAliveInterval=10",
            "ServerAliveCountMax=3",
        ] {
            call = call.args(["-o", option]);
        }
        let call = call
            .arg(format!("root@{master}"))
            .env("HOME", "/root")
            .inside("/")
            .limit(LIMIT);
        Ok(Self {
            conversation: system.runner.converse(&call)?,
            master,
            _key: KeyFile(key),
        })
    }

    /// Asks, and waits until the Master lets this node in. What the Master says meanwhile goes to `wait`.
    pub fn ask(mut self, ask: Ask, wait: impl Fn(&str) -> Result<()>) -> Result<(Self, Welcome)> {
        // If this fails, the session has ended, and the reason follows below.
        let _ = self.tell(&FromNode::Ask(ask));
        loop {
            match self.hear()? {
                Some(FromMaster::Wait(reason)) => wait(&crate::site::visible(&reason))?,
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

    /// Tells the Master something.
    pub fn tell(&mut self, what: &FromNode) -> Result<()> {
        protocol::tell(&mut self.conversation.input(), what)
    }

    /// Tells the Master that this node has joined, and waits until the Master sees it, too. If the session
    /// has ended, that does not matter: `.members` counts.
    pub fn confirmed(mut self) -> bool {
        self.tell(&FromNode::Joined).is_ok()
            && matches!(self.hear(), Ok(Some(FromMaster::Confirmed)))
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
