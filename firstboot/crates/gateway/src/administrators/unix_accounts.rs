//! Reads and changes the Unix accounts of the gateway VM's administrators.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use cias_host::files;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_site::values::password_hash;
use nix::unistd::User;
use serde::{Deserialize, Serialize};

use crate::script::{ADDRESS_SCRIPTS, ADMIN_GROUP, SCRIPT_DIR, user_name};

// Only the gateway VM runs these, so they are not in the table of a node's programs.
const GROUPADD: &str = "groupadd";
const USERADD: &str = "useradd";
const USERMOD: &str = "usermod";
const CHPASSWD: &str = "chpasswd";
const GPASSWD: &str = "gpasswd";

/// What `/etc/shadow` has about an account.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct UnixAccount {
    /// Starts with `!` if the account is locked.
    pub(super) password_hash: String,
    /// In days since 1970.
    pub(super) expiry_day: Option<u64>,
}

/// The members of the administrators' group that `create_user.sh` could have made, by their names.
pub(super) fn read(root: &Sysroot) -> Result<BTreeMap<String, UnixAccount>> {
    let groups = root.read_text("/etc/group")?;
    let shadow = root.read_text("/etc/shadow")?;
    let members = field(&groups, ADMIN_GROUP, 3).unwrap_or_default();

    let mut accounts = BTreeMap::new();
    for name in members.split(',') {
        if let Some(hash) = field(&shadow, name, 1)
            && is_personal_name(name)?
        {
            let account = UnixAccount {
                password_hash: hash.to_owned(),
                expiry_day: field(&shadow, name, 7).and_then(|day| day.parse().ok()),
            };
            accounts.insert(name.to_owned(), account);
        }
    }
    Ok(accounts)
}

/// A field of the line for `name` in a file such as `/etc/group`.
fn field<'t>(text: &'t str, name: &str, index: usize) -> Option<&'t str> {
    let mut lines = text.lines();
    let line = lines.find(|line| line.split(':').next() == Some(name))?;
    line.split(':').nth(index)
}

fn find_user(name: &str) -> Result<Option<User>> {
    User::from_name(name).context("reading /etc/passwd")
}

pub(crate) fn is_system_account(name: &str) -> Result<bool> {
    let user = find_user(name)?;
    Ok(user.is_some_and(|user| !(1000..60_000).contains(&user.uid.as_raw())))
}

fn is_personal_name(name: &str) -> Result<bool> {
    Ok(user_name(name).is_ok() && !is_system_account(name)?)
}

/// Sets a password, or a hash from the site file. Creates the account if it is missing.
pub(crate) fn set_password(system: &System, name: &str, password: &str) -> Result<()> {
    let options: &[&str] = if password_hash(password).is_ok() {
        &["-e"]
    } else {
        &[]
    };
    run_chpasswd(system, name, password, options)
}

fn run_chpasswd(system: &System, name: &str, password: &str, options: &[&str]) -> Result<()> {
    if find_user(name)?.is_none() {
        // Use the group `users`: Debian already has groups with likely user names, such as
        // `operator`.
        let useradd = Command::new(USERADD).args(["-m", "-s", "/bin/bash", "-g", "users", name]);
        system.runner.run(&useradd)?;
    }

    let chpasswd = Command::new(CHPASSWD)
        .args(options.iter().copied())
        .stdin(format!("{name}:{password}\n"));
    system.runner.run(&chpasswd)?;
    Ok(())
}

pub(crate) fn add_to_group(system: &System, name: &str, group: &str) -> Result<()> {
    let runner = system.runner;
    runner.run(&Command::new(GROUPADD).args(["-f", group]))?;
    runner.run(&Command::new(USERMOD).args(["-a", "-G", group, name]))?;
    Ok(())
}

/// Makes an account an administrator of the appliance.
pub(super) fn grant_rights(system: &System, name: &str) -> Result<()> {
    // Allow only these scripts, not `cias gateway`, which can read and write any file.
    let scripts = ADDRESS_SCRIPTS.map(|script| format!("{SCRIPT_DIR}/{script}"));
    let rule = format!("%{ADMIN_GROUP} ALL = (root) {}\n", scripts.join(", "));
    files::write_if_changed(&system.root.path("/etc/sudoers.d/cias-admin"), rule, 0o440)?;

    add_to_group(system, name, ADMIN_GROUP)
}

/// Makes the account `name` equal to `wanted`, or takes its rights away.
pub(super) fn restore(system: &System, name: &str, wanted: Option<&UnixAccount>) -> Result<()> {
    ensure!(is_personal_name(name)?, "it is no person's account");
    let Some(wanted) = wanted else {
        return revoke_rights(system, name);
    };

    let hash = &wanted.password_hash;
    ensure!(!hash.contains([':', '\n']), "its password hash is invalid");
    run_chpasswd(system, name, hash, &["-e"])?;

    let expiry = wanted.expiry_day.map(|day| day.to_string());
    let usermod = Command::new(USERMOD).args(["-e", &expiry.unwrap_or_default(), name]);
    system.runner.run(&usermod)?;

    grant_rights(system, name)
}

/// Also locks the password, which would still work on the console. The home directory stays.
fn revoke_rights(system: &System, name: &str) -> Result<()> {
    if !read(&system.root)?.contains_key(name) {
        return Ok(());
    }

    let runner = system.runner;
    runner.run(&Command::new(USERMOD).args(["-L", name]))?;
    runner.run(&Command::new(GPASSWD).args(["-d", name, ADMIN_GROUP]))?;
    Ok(())
}
