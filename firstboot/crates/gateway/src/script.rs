//! The five scripts of the original plan. They are links to this program, in the appliance and in a Zentyal 3.
//!
//! Their contract is their own: exit code 0 done, 2 usage, 3 a wrong value, 4 failed and taken back, 1 all
//! else; the last line is `OK` or `ERROR` with a text; a second call changes nothing.

use std::io::BufRead;
use std::net::Ipv4Addr;

use anyhow::{Context, Result};

use super::appliance::{self, NotInForce};
use super::edit::{self, Setting};
use super::store::NAME;
use super::{change, load, values, zentyal};
use cias_host::files;
use cias_host::outcome::Class;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_host::text;
use cias_site::values::{address, password_hash};

/// Where the links lie.
pub const FOLDER: &str = "/opt/cias";

/// Their names.
pub const NAMES: [&str; 5] = [
    "create_user.sh",
    "setup_ip_proxmox.sh",
    "setup_ip_nas.sh",
    "setup_ip_vm.sh",
    "dev_clean.sh",
];

/// What each takes.
const USAGE: [&str; 5] = [
    "NAME, and the password on standard input",
    "IP NETMASK GATEWAY",
    "IP [NETMASK]",
    "INDEX IP [NETMASK], or INDEX -",
    "without arguments",
];

/// The group of the appliance's administrators.
const ADMINS: &str = "cias-admin";

/// Programs of the gateway, which are not in the runner's table of what nodes have.
const ACCOUNTS: [&str; 4] = ["groupadd", "useradd", "usermod", "chpasswd"];

/// An address outside that a script sets.
#[derive(Clone, Copy)]
pub(super) enum Outside {
    /// The gateway's own, with the length of its prefix and the upstream router.
    Own(Ipv4Addr, u8, Ipv4Addr),
    /// That of the NAS, perhaps with the length of its prefix.
    Nas(Ipv4Addr, Option<u8>),
    /// That of an index; none removes it.
    Guests(u8, Option<Ipv4Addr>, Option<u8>),
}

enum Job<'a> {
    User(&'a str),
    Address(Outside),
    Clean,
}

/// Runs the script `name`. Returns its exit code and its last line.
pub fn run(system: &System, name: &str, args: &[String], input: impl BufRead) -> (u8, String) {
    let Err(error) = job(name, args).and_then(|job| perform(system, name, &job, input)) else {
        return (0, "OK".into());
    };
    let code = match Class::of(&error) {
        _ if error.is::<NotInForce>() => 4,
        class @ (Class::Usage | Class::BadInput) => class as u8,
        _ => 1,
    };
    (
        code,
        format!(
            "ERROR {}",
            text::line(&format!("{error:#}").replace('\n', " "))
        ),
    )
}

fn judged<T>(what: &str, typed: &str, accept: impl Fn(&str) -> Result<T, String>) -> Result<T> {
    accept(typed).map_err(|wanted| {
        Class::BadInput.error(format!("{what}: found {typed:?}, wanted {wanted}"))
    })
}

fn job<'a>(name: &str, args: &'a [String]) -> Result<Job<'a>> {
    let ip = |typed: &str| judged("IP", typed, address);
    let mask = |typed: &str| judged("NETMASK", typed, values::netmask);
    let perhaps = |rest: &[&str]| rest.first().map(|typed| mask(typed)).transpose();
    let index = |typed: &str| judged("INDEX", typed, values::index);
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let script = NAMES.iter().position(|known| *known == name);
    let script = script.ok_or_else(|| {
        Class::Usage.error(format!("found {name}, wanted one of: {}", NAMES.join(", ")))
    })?;
    let usage = || Err(Class::Usage.error(format!("usage: {name} {}", USAGE[script])));
    Ok(match (script, &args[..]) {
        (_, ["--help" | "-h"]) => return usage(),
        (0, [user]) => Job::User(user),
        (1, [own, netmask, gateway]) => Job::Address(Outside::Own(
            ip(own)?,
            mask(netmask)?,
            judged("GATEWAY", gateway, address)?,
        )),
        (2, [own, rest @ ..]) if rest.len() <= 1 => {
            Job::Address(Outside::Nas(ip(own)?, perhaps(rest)?))
        }
        (3, [number, "-"]) => Job::Address(Outside::Guests(index(number)?, None, None)),
        (3, [number, own, rest @ ..]) if rest.len() <= 1 => Job::Address(Outside::Guests(
            index(number)?,
            Some(ip(own)?),
            perhaps(rest)?,
        )),
        (4, []) => Job::Clean,
        _ => return usage(),
    })
}

fn perform(system: &System, name: &str, job: &Job, input: impl BufRead) -> Result<()> {
    let root = &system.root;
    let is_zentyal = !appliance::is_here(root);
    if is_zentyal && !zentyal::is_here(root) {
        return Err(Class::Refused.error(format!(
            "found neither {} nor {}, wanted the gateway's own machine: run {name} in VM 100",
            appliance::MARK,
            zentyal::SHELL
        )));
    }
    root.needs_root(name)?;
    match job {
        Job::User(user) => create_user(system, user, is_zentyal, input),
        Job::Address(outside) if is_zentyal => zentyal::set(system, *outside),
        Job::Address(outside) => change::edit(system, name, |text| set(text, *outside)).map(drop),
        Job::Clean => clean(root),
    }
}

/// The text of `router.toml` with this address.
fn set(text: &str, outside: Outside) -> Result<String> {
    let to = |key: &str, value: Ipv4Addr| -> Setting {
        (key.to_owned(), Some(value.to_string().into()))
    };
    let (settings, prefix) = match outside {
        Outside::Own(own, prefix, gateway) => (
            vec![
                to("external.pve", own),
                to("wan.netmask", values::mask(prefix)),
                to("wan.gateway", gateway),
            ],
            None,
        ),
        Outside::Nas(own, prefix) => (vec![to("external.nas", own)], prefix),
        Outside::Guests(index, own, prefix) => (
            vec![(
                format!("external.vm.{index}"),
                own.map(|own| own.to_string().into()),
            )],
            prefix,
        ),
    };
    let known = load::load(NAME, text)?.router.wan.prefix;
    if let Some(prefix) = prefix.filter(|prefix| *prefix != known) {
        return Err(Class::BadInput.error(format!(
            "NETMASK: found {}, wanted {}: all addresses outside lie in one network, which setup_ip_proxmox.sh sets",
            values::mask(prefix),
            values::mask(known)
        )));
    }
    edit::keys(text, &settings)
}

fn user_name(text: &str) -> Result<(), String> {
    let good = text.len() <= 32
        && text.starts_with(|c: char| c.is_ascii_lowercase())
        && text
            .chars()
            .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || "-_".contains(c));
    good.then_some(())
        .ok_or_else(|| "lower-case letters, digits, - and _, a letter first, at most 32".into())
}

/// Makes an administrator, or gives one a new password.
fn create_user(system: &System, user: &str, is_zentyal: bool, input: impl BufRead) -> Result<()> {
    judged("NAME", user, user_name)?;
    let known = nix::unistd::User::from_name(user).context("reading /etc/passwd")?;
    if known
        .as_ref()
        .is_some_and(|known| !(1000..60_000).contains(&known.uid.as_raw()))
    {
        return Err(Class::BadInput.error(format!(
            "NAME: found {user}, an account of the system, wanted a person's"
        )));
    }
    let mut line = String::new();
    // What is no text is no password, and is refused below.
    let _ = input.take(1024).read_line(&mut line);
    let password = line.trim_end_matches(['\r', '\n']);
    if !(6..=255).contains(&password.chars().count()) || password.contains(char::is_control) {
        return Err(Class::BadInput.error(
            "found something else on standard input, wanted a line with a password of 6 to 255 characters, or its hash",
        ));
    }
    let [groupadd, useradd, usermod, chpasswd] = ACCOUNTS.map(Command::new);
    // In a Zentyal the group sudo makes an administrator of the web pages.
    let group = if is_zentyal { "sudo" } else { ADMINS };
    system.runner.run(&groupadd.args(["-f", group]))?;
    if known.is_none() {
        // Debian has groups with names that people choose, such as `operator`.
        system
            .runner
            .run(&useradd.args(["-m", "-s", "/bin/bash", "-g", "users", user]))?;
    }
    system
        .runner
        .run(&usermod.args(["-a", "-G", group, user]))?;
    let chpasswd = chpasswd.args(password_hash(password).ok().map(|_| "-e"));
    system
        .runner
        .run(&chpasswd.stdin(format!("{user}:{password}\n")))?;
    if !is_zentyal {
        // Not `cias gateway` itself, which reads and writes any file that it is told.
        let scripts: Vec<String> = NAMES[1..4]
            .iter()
            .map(|name| format!("{FOLDER}/{name}"))
            .collect();
        let rule = format!("%{ADMINS} ALL = (root) {}\n", scripts.join(", "));
        files::write_if_changed(&system.root.path("/etc/sudoers.d/cias-admin"), rule, 0o440)?;
    }
    Ok(())
}

/// Removes what a copy of this machine must not carry along. `router.toml` and its versions stay.
fn clean(root: &Sysroot) -> Result<()> {
    let homes = root
        .names("/home")
        .into_iter()
        .map(|name| format!("/home/{name}"))
        .chain(["/root".into()]);
    let mut gone: Vec<String> = homes.map(|home| format!("{home}/.bash_history")).collect();
    for (folder, fits) in [
        (
            "/etc/ssh",
            (|name| name.starts_with("ssh_host_")) as fn(&str) -> bool,
        ),
        ("/var/cache/apt", |name| name.ends_with("cache.bin")),
        ("/var/cache/apt/archives", |name| {
            name.rsplit('.').next() == Some("deb")
        }),
    ] {
        gone.extend(
            root.names(folder)
                .into_iter()
                .filter(|name| fits(name))
                .map(|name| format!("{folder}/{name}")),
        );
    }
    gone.iter()
        .try_for_each(|path| files::remove(&root.path(path)))?;
    for path in [
        "/etc/machine-id",
        "/var/lib/cias-router/leases",
        "/var/lib/dhcp/dhcpd.leases",
    ] {
        empty(root, path)?;
    }
    empty(root, "/var/log")
}

/// Empties a plain file, or all that lie below a folder: daemons need their logs to exist. No link is followed.
fn empty(root: &Sysroot, path: &str) -> Result<()> {
    match std::fs::symlink_metadata(root.path(path)) {
        Ok(found) if found.is_dir() => root
            .names(path)
            .iter()
            .try_for_each(|name| empty(root, &format!("{path}/{name}"))),
        // In place, since a daemon that has the file open would go on writing to a replaced one.
        Ok(found) if found.is_file() && found.len() > 0 => {
            nix::unistd::truncate(&root.path(path), 0).with_context(|| format!("emptying {path}"))
        }
        _ => Ok(()),
    }
}
