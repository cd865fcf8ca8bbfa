//! The gateway VM's administrators: the Unix accounts that `create_user.sh` makes.

use std::time::Duration;

use anyhow::{Result, bail};
use cias_gateway::script::ADMIN_GROUP;
use cias_host::clock;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};

/// PAM's own password checker. It knows every hash scheme that `chpasswd` can store: yescrypt for a
/// plain password, and SHA-crypt for a hash from the site file.
const PASSWORD_CHECKER: &str = "/usr/sbin/unix_chkpwd";

/// The checker's exit code for a wrong password, `PAM_AUTH_ERR`.
const WRONG_PASSWORD_EXIT_CODE: i32 = 7;

const PASSWORD_CHECK_TIMEOUT: Duration = Duration::from_secs(30);

/// `create_user.sh` accepts no longer password.
const MAX_PASSWORD_CHARS: usize = 255;

const SECONDS_PER_DAY: u64 = 86_400;

/// An administrator's account. Two values differ once the password has been changed or locked.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Account {
    pub(crate) name: String,
    password_hash: String,
}

impl Account {
    /// The account `name`, if it is an administrator's, has a password, and has not expired.
    pub(crate) fn find(root: &Sysroot, name: &str) -> Result<Option<Self>> {
        let groups = root.read_text("/etc/group")?;
        let shadow = root.read_text("/etc/shadow")?;
        let today = clock::unix_now() / SECONDS_PER_DAY;
        Ok(Self::find_in(&groups, &shadow, name, today))
    }

    /// `today` counts the days since 1970, as `/etc/shadow` does.
    pub(super) fn find_in(groups: &str, shadow: &str, name: &str, today: u64) -> Option<Self> {
        let members = *record(groups, ADMIN_GROUP)?.get(3)?;
        if !members.split(',').any(|member| member == name) {
            return None;
        }

        let fields = record(shadow, name)?;
        let password_hash = *fields.get(1)?;
        let expiry_day: Option<u64> = fields.get(7)?.parse().ok();
        let is_expired = expiry_day.is_some_and(|day| day <= today);
        if is_expired || !password_hash.starts_with('$') {
            return None;
        }

        Some(Self {
            name: name.to_owned(),
            password_hash: password_hash.to_owned(),
        })
    }

    pub(crate) fn has_password(&self, system: &System, password: &str) -> Result<bool> {
        // The checker would ignore everything after a NUL.
        if password.contains(char::is_control) || password.chars().count() > MAX_PASSWORD_CHARS {
            return Ok(false);
        }

        let command = Command::new(PASSWORD_CHECKER)
            .args([self.name.as_str(), "nonull"])
            .stdin(format!("{password}\0"))
            .timeout(PASSWORD_CHECK_TIMEOUT);
        let output = system.runner.output(&command)?;

        match output.code {
            0 => Ok(true),
            WRONG_PASSWORD_EXIT_CODE => Ok(false),
            _ => bail!(command.failure(&output)),
        }
    }
}

/// The fields of the line for `name` in a file such as `/etc/group`.
fn record<'t>(text: &'t str, name: &str) -> Option<Vec<&'t str>> {
    let line = text
        .lines()
        .find(|line| line.split_once(':').is_some_and(|(first, _)| first == name))?;
    Some(line.split(':').collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_usable_accounts_of_administrators_are_found() {
        let groups = "sudo:x:27:guest\ncias-admin:x:1000:alice,locked,empty,expired,later\n";
        let shadow = "root:$y$a:1:0:9:7:::\nguest:$y$a:1:0:9:7:::\nalice:$y$a:1:0:9:7:::\n\
                      locked:!$y$a:1:0:9:7:::\nempty::1:0:9:7:::\n\
                      expired:$y$a:1:0:9:7::100:\nlater:$y$a:1:0:9:7::101:\n";
        let is_found = |name| Account::find_in(groups, shadow, name, 100).is_some();

        for name in ["alice", "later"] {
            assert!(is_found(name), "{name}");
        }
        for name in ["root", "guest", "locked", "empty", "expired", "ali", ""] {
            assert!(!is_found(name), "{name}");
        }
    }
}
