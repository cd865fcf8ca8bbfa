//! The step *send mail through the site's relay*: the relay in postfix's `main.cf`, and its
//! password in a table of its own.
//!
//! Only the settings that follow from `notify.relay*` are compared and changed. Without
//! `notify.relay` there is no such step.

use anyhow::{Context, Result};

use super::maincf;
use crate::host::files;
use crate::host::runner::Command;
use crate::host::system::{Sysroot, System};
use crate::site::Site;
use crate::state::runtime;
use crate::state::step::{Finding, Step};

const MAIN: &str = "/etc/postfix/main.cf";
const PROGRAM: &str = "/usr/sbin/postfix";

/// The table with the password. postfix reads it as plain text (`texthash`, since 2.8), as root
/// before its client drops privileges, so there is no compiled second copy of it.
const TABLE: &str = "/etc/postfix/cias-relay";

/// The table's name in `main.cf`.
const MAP: &str = "texthash:/etc/postfix/cias-relay";

const PID_FILE: &str = "/var/spool/postfix/pid/master.pid";

/// Exists while the running postfix may not have read its new configuration. A reboot removes the
/// marker and restarts postfix.
const UNREAD: &str = "/run/cias/postfix-unread";

/// Where SASL's mechanism PLAIN (`libplain.so`) is, with and without wheezy's multiarch directory.
const SASL: [&str; 2] = ["/usr/lib/x86_64-linux-gnu/sasl2", "/usr/lib/sasl2"];

pub struct Relay {
    settings: Vec<(&'static str, String)>,
    /// The table's text, if the relay wants a password.
    table: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    WriteTable,
    WriteMain,
    RemoveTable,
    Reload,
}

impl Action {
    fn sentence(self) -> String {
        match self {
            Self::WriteTable => format!("write {TABLE}"),
            Self::WriteMain => format!("set the relay in {MAIN}"),
            Self::RemoveTable => format!("remove {TABLE}"),
            Self::Reload => "have postfix read its configuration anew".to_owned(),
        }
    }
}

impl Relay {
    /// `None` if the site has no relay.
    pub fn new(site: &Site) -> Option<Self> {
        let notify = &site.notify;
        // The brackets keep postfix from looking up MX records.
        let relay = format!("[{}]:{}", notify.relay.as_ref()?, notify.relay_port);
        let level = if notify.relay_tls == "required" {
            "encrypt"
        } else {
            &notify.relay_tls
        };
        let mut settings = vec![
            ("relayhost", relay.clone()),
            ("smtp_tls_security_level", level.to_owned()),
        ];

        let mut table = None;
        if let Some(user) = &notify.relay_user
            && let Some(password) = &site.secrets.relay_password
        {
            settings.extend([
                ("smtp_sasl_auth_enable", "yes".to_owned()),
                ("smtp_sasl_password_maps", MAP.to_owned()),
                // The default also forbids plaintext passwords, which most relays want; TLS
                // protects them.
                ("smtp_sasl_security_options", "noanonymous".to_owned()),
            ]);
            table = Some(format!("{relay} {user}:{password}\n"));
        }
        Some(Self { settings, table })
    }

    /// `main.cf` as it should be.
    fn wanted(&self, text: &str) -> String {
        let mut settings = self.settings.clone();
        // The site file names no user any more: switch authentication off, unless the table is not
        // ours.
        if self.table.is_none()
            && maincf::value(text, "smtp_sasl_password_maps").as_deref() == Some(MAP)
        {
            let off = [
                ("smtp_sasl_auth_enable", "no"),
                ("smtp_sasl_password_maps", ""),
            ];
            settings.extend(off.map(|(name, value)| (name, value.to_owned())));
        }

        settings
            .iter()
            .fold(text.to_owned(), |text, (name, value)| {
                maincf::with(&text, name, value)
            })
    }

    fn deeds(&self, root: &Sysroot, text: &str) -> Vec<Action> {
        let mut actions = Vec::new();
        if self
            .table
            .as_ref()
            .is_some_and(|table| !files::is(&root.path(TABLE), table, 0o600))
        {
            actions.push(Action::WriteTable);
        }
        if self.wanted(text) != text {
            actions.push(Action::WriteMain);
        }
        if self.table.is_none() && root.has(TABLE) {
            actions.push(Action::RemoveTable);
        }
        // A postfix that does not run reads the files when it starts.
        if (!actions.is_empty() || root.has(UNREAD)) && root.runs(PID_FILE, "master") {
            actions.push(Action::Reload);
        }
        actions
    }

    fn apply_one(&self, system: &System, action: Action) -> Result<()> {
        let root = &system.root;
        if action != Action::Reload {
            files::make_folder(&root.path(runtime::FOLDER), 0o755)?;
            files::write(&root.path(UNREAD), "", 0o644)?;
        }

        match action {
            Action::WriteTable => files::write(
                &root.path(TABLE),
                self.table.as_deref().unwrap_or_default(),
                0o600,
            ),
            Action::WriteMain => files::rewrite(
                &root.path(MAIN),
                files::encoded(&self.wanted(&root.text(MAIN)?)),
            ),
            Action::RemoveTable => files::remove(&root.path(TABLE)),
            Action::Reload => {
                system.runner.run(&Command::new("postfix").arg("reload"))?;
                files::remove(&root.path(UNREAD))
            }
        }
    }

    fn warnings(&self, root: &Sysroot) -> Vec<String> {
        let mut warnings = Vec::new();
        if !root.runs(PID_FILE, "master") {
            warnings.push(format!(
                "postfix: found no process by {PID_FILE}, so that mails wait in its queue: `service postfix start`, and /var/log/mail.log tells why it ended"
            ));
        }

        let has_plain_mechanism = |directory: &str| {
            root.names(directory)
                .iter()
                .any(|name| name.starts_with("libplain.so"))
        };
        if self.table.is_some() && !SASL.iter().any(|directory| has_plain_mechanism(directory)) {
            warnings.push(format!(
                "notify.relay_user: found no libplain.so in {}, without which postfix tells the relay no password: install the package libsasl2-modules (in packages.toml: packages = [\"libsasl2-modules\"])",
                SASL[0]
            ));
        }
        warnings
    }
}

impl Step for Relay {
    fn name(&self) -> &'static str {
        "send mail through the site's relay"
    }

    fn check(&self, system: &System) -> Result<Finding> {
        let root = &system.root;
        if !root.has(PROGRAM) || !root.has(MAIN) {
            return Ok(Finding {
                todo: Vec::new(),
                warnings: vec![format!(
                    "notify.relay: found no {PROGRAM} with its {MAIN}, so that this node sends no mail through the relay: install the package postfix, and `cias run` sets it up"
                )],
            });
        }

        let actions = self.deeds(root, &root.text(MAIN)?);
        Ok(Finding {
            todo: actions.into_iter().map(Action::sentence).collect(),
            warnings: self.warnings(root),
        })
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        for action in self.deeds(&system.root, &system.root.text(MAIN)?) {
            self.apply_one(system, action)
                .with_context(|| action.sentence())?;
        }
        Ok(Vec::new())
    }
}

#[cfg(test)]
#[path = "relay_tests.rs"]
mod tests;
