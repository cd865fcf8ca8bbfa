//! The step *send mail through the site's relay*: the relay and the sender in postfix's `main.cf`,
//! and the relay's password in a table of its own.
//!
//! Only the settings that follow from `notify.relay*` and `notify.from` are compared and changed.
//! Without these keys there is no such step.

pub(crate) mod trust;

use std::cell::OnceCell;

use anyhow::{Context, Result};
use cias_host::files;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_platform::init;
use cias_site::{NotifyConfig, Site, values};
use cias_state::step::{Step, StepFinding};
use cias_state::{owned_file, runtime};

use self::trust::{RelayTrust, SECURITY_LEVEL};
use crate::maincf;

const MAIN_CF: &str = "/etc/postfix/main.cf";
const POSTFIX_PROGRAM: &str = "/usr/sbin/postfix";

/// The table with the password. postfix reads it as plain text (`texthash`, since 2.8), as root
/// before its client drops privileges, so there is no compiled second copy of it.
const PASSWORD_TABLE: &str = "/etc/postfix/cias-relay";

/// The table's name in `main.cf`.
const PASSWORD_MAP: &str = "texthash:/etc/postfix/cias-relay";

const PID_FILE: &str = "/var/spool/postfix/pid/master.pid";

/// Exists while the running postfix may not have read its new configuration. A reboot removes the
/// marker and restarts postfix.
const RELOAD_PENDING_MARKER: &str = "/run/cias/postfix-unread";

/// Where SASL's mechanism PLAIN (`libplain.so`) is, with and without wheezy's multiarch directory.
const SASL_PLUGIN_DIRS: [&str; 2] = ["/usr/lib/x86_64-linux-gnu/sasl2", "/usr/lib/sasl2"];

/// Rewrites the sender of each mail, in its envelope and its header.
const SENDER_SETTING: &str = "sender_canonical_maps";

/// Our table is set through a parameter of our own, which tells it from an administrator's.
const SENDER_MAP_REFERENCE: &str = "$cias_sender_map";

pub struct MailRelayStep {
    notify: NotifyConfig,
    /// Found once, because that may take a connection to the relay.
    trust: OnceCell<RelayTrust>,
    /// The table's text, if the relay wants a password.
    password_table: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RelayAction {
    WriteTable,
    WriteMain,
    RemoveTable,
    Reload,
}

impl RelayAction {
    fn description(self) -> String {
        match self {
            Self::WriteTable => format!("write {PASSWORD_TABLE}"),
            Self::WriteMain => format!("set the relay in {MAIN_CF}"),
            Self::RemoveTable => format!("remove {PASSWORD_TABLE}"),
            Self::Reload => "have postfix read its configuration again".to_owned(),
        }
    }
}

impl MailRelayStep {
    /// `None` if the site has neither a relay nor a sender.
    pub fn new(site: &Site) -> Option<Self> {
        let notify = &site.notify;
        if notify.relay.is_none() && notify.from.is_none() {
            return None;
        }

        let mut password_table = None;
        if let Some(relay) = relayhost(notify)
            && let Some(user) = &notify.relay_user
            && let Some(password) = &site.secrets.relay_password
        {
            password_table = Some(format!("{relay} {user}:{password}\n"));
        }
        Some(Self {
            notify: notify.clone(),
            trust: OnceCell::new(),
            password_table,
        })
    }

    fn relay_settings(&self, system: &System, text: &str) -> Vec<(&'static str, String)> {
        let notify = &self.notify;
        let (Some(host), Some(relay)) = (&notify.relay, relayhost(notify)) else {
            return Vec::new();
        };
        let is_known_relay = maincf::value(text, "relayhost").as_ref() == Some(&relay);
        let mut settings = vec![("relayhost", relay)];

        if notify.relay_tls == "required" {
            let trust = self.trust.get_or_init(|| match &notify.relay_fingerprint {
                Some(fingerprint) => RelayTrust::SiteFingerprint(fingerprint.clone()),
                None if is_known_relay => {
                    RelayTrust::of_known_relay(system, text, host, notify.relay_port)
                }
                None => RelayTrust::Authorities,
            });
            settings.extend(trust.settings(&system.root, text, host));
        } else {
            settings.push((SECURITY_LEVEL, notify.relay_tls.clone()));
        }

        if self.password_table.is_some() {
            settings.extend([
                ("smtp_sasl_auth_enable", "yes".to_owned()),
                ("smtp_sasl_password_maps", PASSWORD_MAP.to_owned()),
                // The default also forbids plaintext passwords, which most relays want; TLS
                // protects them.
                ("smtp_sasl_security_options", "noanonymous".to_owned()),
            ]);
        }
        settings
    }

    /// A mailbox's relay accepts only the account's own address as the sender.
    fn sender_settings(&self, text: &str) -> Vec<(&'static str, String)> {
        let account = self.notify.relay_user.as_ref();
        let account = account.filter(|user| values::mail(user).is_ok());
        let sender = self.notify.from.as_ref().or(account);
        let map = match sender.filter(|_| own_sender_setting(text).is_none()) {
            Some(sender) => format!("static:{sender}"),
            None if maincf::value(text, SENDER_SETTING).as_deref()
                == Some(SENDER_MAP_REFERENCE) =>
            {
                String::new()
            }
            None => return Vec::new(),
        };
        vec![
            (SENDER_SETTING, SENDER_MAP_REFERENCE.to_owned()),
            (&SENDER_MAP_REFERENCE[1..], map),
        ]
    }

    /// `main.cf` as it should be.
    fn wanted_main_cf(&self, system: &System, text: &str) -> String {
        let mut settings = self.relay_settings(system, text);
        settings.extend(self.sender_settings(text));
        // The site file names no user any more: switch authentication off, unless the table is not
        // ours.
        if self.password_table.is_none()
            && maincf::value(text, "smtp_sasl_password_maps").as_deref() == Some(PASSWORD_MAP)
        {
            settings.push(("smtp_sasl_auth_enable", "no".to_owned()));
            settings.push(("smtp_sasl_password_maps", String::new()));
        }

        settings
            .iter()
            .fold(text.to_owned(), |text, (name, value)| {
                maincf::with_setting(&text, name, value)
            })
    }

    fn pending_actions(&self, system: &System, text: &str) -> Vec<RelayAction> {
        let root = &system.root;
        let mut actions = Vec::new();
        if let Some(table) = &self.password_table
            && !files::has_content(&root.path(PASSWORD_TABLE), table, 0o600)
        {
            actions.push(RelayAction::WriteTable);
        }
        if self.wanted_main_cf(system, text) != text {
            actions.push(RelayAction::WriteMain);
        }
        if self.password_table.is_none() && root.exists(PASSWORD_TABLE) {
            actions.push(RelayAction::RemoveTable);
        }
        // A postfix that does not run reads the files when it starts.
        if (!actions.is_empty() || root.exists(RELOAD_PENDING_MARKER))
            && root.is_process_running(PID_FILE, "master")
        {
            actions.push(RelayAction::Reload);
        }
        actions
    }

    fn apply_action(&self, system: &System, action: RelayAction) -> Result<()> {
        let root = &system.root;
        if action != RelayAction::Reload {
            files::create_dir(&root.path(runtime::RUN_DIR), 0o755)?;
            files::write(&root.path(RELOAD_PENDING_MARKER), "", 0o644)?;
        }

        match action {
            RelayAction::WriteTable => files::write(
                &root.path(PASSWORD_TABLE),
                self.password_table.as_deref().unwrap_or_default(),
                0o600,
            ),
            RelayAction::WriteMain => {
                owned_file::keep_copy(root, MAIN_CF, "last")?;
                let wanted = self.wanted_main_cf(system, &root.read_text(MAIN_CF)?);
                files::rewrite(&root.path(MAIN_CF), files::encode_lossless(&wanted))
            }
            RelayAction::RemoveTable => files::remove(&root.path(PASSWORD_TABLE)),
            RelayAction::Reload => {
                system.runner.run(&Command::new("postfix").arg("reload"))?;
                files::remove(&root.path(RELOAD_PENDING_MARKER))
            }
        }
    }

    fn warnings(&self, root: &Sysroot, text: &str) -> Vec<String> {
        let mut warnings = Vec::from_iter(self.trust.get().and_then(RelayTrust::warning));
        if self.notify.from.is_some()
            && let Some(setting) = own_sender_setting(text)
        {
            warnings.push(format!(
                "notify.from is not applied, because {setting} in {MAIN_CF} rewrites senders too: remove one of them"
            ));
        }
        if !root.is_process_running(PID_FILE, "master") {
            warnings.push(format!(
                "postfix is not running according to {PID_FILE}, so mails wait in its queue: {}, \
                 and {} shows why it ended",
                init::command_advice(root, "postfix", "start"),
                init::log_advice(root, "postfix")
            ));
        }

        let mut plugins = SASL_PLUGIN_DIRS.iter().flat_map(|it| root.list_dir(it));
        if self.password_table.is_some() && !plugins.any(|name| name.starts_with("libplain.so")) {
            warnings.push(format!(
                "notify.relay_user: found no libplain.so in {}, without which postfix tells the relay no password: run `apt-get install libsasl2-modules`",
                SASL_PLUGIN_DIRS[0]
            ));
        }
        warnings
    }
}

/// The brackets keep postfix from looking up MX records.
fn relayhost(notify: &NotifyConfig) -> Option<String> {
    let host = notify.relay.as_ref()?;
    Some(format!("[{host}]:{}", notify.relay_port))
}

/// The setting with which an administrator rewrites senders. Ours would override it.
fn own_sender_setting(text: &str) -> Option<&'static str> {
    [SENDER_SETTING, "smtp_generic_maps"]
        .into_iter()
        .find(|name| {
            maincf::value(text, name)
                .is_some_and(|maps| !maps.is_empty() && maps != SENDER_MAP_REFERENCE)
        })
}

impl Step for MailRelayStep {
    fn name(&self) -> &'static str {
        "send mail through the site's relay"
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        let root = &system.root;
        if !root.exists(POSTFIX_PROGRAM) || !root.exists(MAIN_CF) {
            return Ok(StepFinding::warnings([format!(
                "notify.relay: found no {POSTFIX_PROGRAM} with its {MAIN_CF}, so that this node sends no mail through the relay: install the package postfix, and `cias run` sets it up"
            )]));
        }

        let text = root.read_text(MAIN_CF)?;
        let actions = self.pending_actions(system, &text);
        Ok(StepFinding {
            todo: actions.into_iter().map(RelayAction::description).collect(),
            warnings: self.warnings(root, &text),
        })
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        for action in self.pending_actions(system, &system.root.read_text(MAIN_CF)?) {
            self.apply_action(system, action)
                .with_context(|| action.description())?;
        }
        Ok(Vec::new())
    }
}

#[cfg(test)]
mod tests;
