//! The five setup scripts of the original CIAS design. Each is a symlink to this program, in the
//! appliance and in a Zentyal 3.
//!
//! They have their own contract. The exit code is 0 for success, 2 for usage, 3 for an invalid value,
//! 4 for a change that failed and was rolled back, and 1 otherwise. The last line is `OK`, or `ERROR`
//! with a message. They are idempotent.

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
use cias_site::values::{accept_if, address, password_hash};

/// The directory of the symlinks.
pub const FOLDER: &str = "/opt/cias";

const CREATE_USER: &str = "create_user.sh";
const SETUP_IP_PROXMOX: &str = "setup_ip_proxmox.sh";
const SETUP_IP_NAS: &str = "setup_ip_nas.sh";
const SETUP_IP_VM: &str = "setup_ip_vm.sh";
const DEV_CLEAN: &str = "dev_clean.sh";

pub const NAMES: [&str; 5] = [
    CREATE_USER,
    SETUP_IP_PROXMOX,
    SETUP_IP_NAS,
    SETUP_IP_VM,
    DEV_CLEAN,
];

/// The group of the appliance's administrators.
const ADMINS: &str = "cias-admin";

/// Only the gateway runs these, so they are not in the table of a node's programs.
const ACCOUNTS: [&str; 4] = ["groupadd", "useradd", "usermod", "chpasswd"];

/// The WAN address that a script sets.
#[derive(Clone, Copy)]
pub(super) enum Outside {
    /// The gateway's own address, with the prefix length and the upstream router.
    Own {
        address: Ipv4Addr,
        prefix: u8,
        router: Ipv4Addr,
    },
    Nas {
        address: Ipv4Addr,
        prefix: Option<u8>,
    },
    /// The address for the guests of one index; `None` removes it.
    Guests {
        index: u8,
        address: Option<Ipv4Addr>,
        prefix: Option<u8>,
    },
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
    let message = text::line(&format!("{error:#}").replace('\n', " "));
    (code, format!("ERROR {message}"))
}

fn judged<T>(what: &str, input: &str, accept: impl Fn(&str) -> Result<T, String>) -> Result<T> {
    accept(input).map_err(|wanted| {
        Class::BadInput.error(format!("{what}: found {input:?}, wanted {wanted}"))
    })
}

fn job<'a>(name: &str, args: &'a [String]) -> Result<Job<'a>> {
    let parse_ip = |input: &str| judged("IP", input, address);
    let parse_mask = |input: &str| judged("NETMASK", input, values::netmask);
    let parse_optional_mask =
        |rest: &[&str]| rest.first().map(|input| parse_mask(input)).transpose();
    let parse_index = |input: &str| judged("INDEX", input, values::index);

    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    Ok(match (name, &args[..]) {
        (_, ["--help" | "-h"]) => return Err(usage_error(name)),
        (CREATE_USER, [user]) => Job::User(user),
        (SETUP_IP_PROXMOX, [ip, netmask, router]) => Job::Address(Outside::Own {
            address: parse_ip(ip)?,
            prefix: parse_mask(netmask)?,
            router: judged("GATEWAY", router, address)?,
        }),
        (SETUP_IP_NAS, [ip, rest @ ..]) if rest.len() <= 1 => Job::Address(Outside::Nas {
            address: parse_ip(ip)?,
            prefix: parse_optional_mask(rest)?,
        }),
        (SETUP_IP_VM, [index, "-"]) => Job::Address(Outside::Guests {
            index: parse_index(index)?,
            address: None,
            prefix: None,
        }),
        (SETUP_IP_VM, [index, ip, rest @ ..]) if rest.len() <= 1 => Job::Address(Outside::Guests {
            index: parse_index(index)?,
            address: Some(parse_ip(ip)?),
            prefix: parse_optional_mask(rest)?,
        }),
        (DEV_CLEAN, []) => Job::Clean,
        _ => return Err(usage_error(name)),
    })
}

fn usage_error(name: &str) -> anyhow::Error {
    let arguments = match name {
        CREATE_USER => "NAME, and the password on standard input",
        SETUP_IP_PROXMOX => "IP NETMASK GATEWAY",
        SETUP_IP_NAS => "IP [NETMASK]",
        SETUP_IP_VM => "INDEX IP [NETMASK], or INDEX -",
        DEV_CLEAN => "without arguments",
        _ => {
            return Class::Usage
                .error(format!("found {name}, wanted one of: {}", NAMES.join(", ")));
        }
    };
    Class::Usage.error(format!("usage: {name} {arguments}"))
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
        Job::Address(change) if is_zentyal => zentyal::set(system, *change),
        Job::Address(change) => {
            change::edit(system, name, |text| set(text, *change))?;
            Ok(())
        }
        Job::Clean => clean(root),
    }
}

/// Applies an address change to the text of `router.toml`.
fn set(text: &str, change: Outside) -> Result<String> {
    let setting = |key: &str, value: Option<Ipv4Addr>| -> Setting {
        (key.to_owned(), value.map(|value| value.to_string().into()))
    };
    let (settings, expected_prefix) = match change {
        Outside::Own {
            address,
            prefix,
            router,
        } => (
            vec![
                setting("external.pve", Some(address)),
                setting("wan.netmask", Some(values::mask(prefix))),
                setting("wan.gateway", Some(router)),
            ],
            None,
        ),
        Outside::Nas { address, prefix } => (vec![setting("external.nas", Some(address))], prefix),
        Outside::Guests {
            index,
            address,
            prefix,
        } => (
            vec![setting(&format!("external.vm.{index}"), address)],
            prefix,
        ),
    };

    let known = load::load(NAME, text)?.router.wan.prefix;
    if let Some(prefix) = expected_prefix
        && prefix != known
    {
        return Err(Class::BadInput.error(format!(
            "NETMASK: found {}, wanted {}: all addresses outside lie in one network, which setup_ip_proxmox.sh sets",
            values::mask(prefix),
            values::mask(known)
        )));
    }
    edit::keys(text, &settings)
}

fn user_name(text: &str) -> Result<String, String> {
    let is_valid = text.len() <= 32
        && text.starts_with(|c: char| c.is_ascii_lowercase())
        && text
            .chars()
            .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || "-_".contains(c));
    accept_if(
        is_valid,
        text,
        "lower-case letters, digits, - and _, a letter first, at most 32",
    )
}

/// Creates an administrator, or gives an existing one a new password.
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
    // If this fails, `line` stays empty and is refused below.
    let _ = input.take(1024).read_line(&mut line);
    let password = line.trim_end_matches(['\r', '\n']);
    if !(6..=255).contains(&password.chars().count()) || password.contains(char::is_control) {
        return Err(Class::BadInput.error(
            "found something else on standard input, wanted a line with a password of 6 to 255 characters, or its hash",
        ));
    }

    let [groupadd, useradd, usermod, chpasswd] = ACCOUNTS.map(Command::new);
    // In a Zentyal, members of the group sudo administer the web interface.
    let group = if is_zentyal { "sudo" } else { ADMINS };
    system.runner.run(&groupadd.args(["-f", group]))?;
    if known.is_none() {
        // Use the group `users`: Debian already has groups with likely user names, such as `operator`.
        system
            .runner
            .run(&useradd.args(["-m", "-s", "/bin/bash", "-g", "users", user]))?;
    }
    system
        .runner
        .run(&usermod.args(["-a", "-G", group, user]))?;
    let chpasswd = if password_hash(password).is_ok() {
        chpasswd.arg("-e")
    } else {
        chpasswd
    };
    system
        .runner
        .run(&chpasswd.stdin(format!("{user}:{password}\n")))?;

    if !is_zentyal {
        // Allow only these scripts, not `cias gateway`, which can read and write any file.
        let scripts: Vec<String> = [SETUP_IP_PROXMOX, SETUP_IP_NAS, SETUP_IP_VM]
            .iter()
            .map(|name| format!("{FOLDER}/{name}"))
            .collect();
        let rule = format!("%{ADMINS} ALL = (root) {}\n", scripts.join(", "));
        files::write_if_changed(&system.root.path("/etc/sudoers.d/cias-admin"), rule, 0o440)?;
    }
    Ok(())
}

/// Removes what a clone of this machine must not inherit. `router.toml` and its versions stay.
fn clean(root: &Sysroot) -> Result<()> {
    let homes = root
        .names("/home")
        .into_iter()
        .map(|name| format!("/home/{name}"))
        .chain(["/root".into()]);
    let mut doomed: Vec<String> = homes.map(|home| format!("{home}/.bash_history")).collect();
    for (directory, matches) in [
        (
            "/etc/ssh",
            (|name| name.starts_with("ssh_host_")) as fn(&str) -> bool,
        ),
        ("/var/cache/apt", |name| name.ends_with("cache.bin")),
        ("/var/cache/apt/archives", |name| {
            name.rsplit('.').next() == Some("deb")
        }),
    ] {
        doomed.extend(
            root.names(directory)
                .into_iter()
                .filter(|name| matches(name))
                .map(|name| format!("{directory}/{name}")),
        );
    }

    for path in doomed {
        files::remove(&root.path(&path))?;
    }

    for path in [
        "/etc/machine-id",
        "/var/lib/cias-router/leases",
        "/var/lib/dhcp/dhcpd.leases",
    ] {
        empty(root, path)?;
    }
    empty(root, "/var/log")
}

/// Truncates a file, or all files below a directory: daemons need their logs to exist. Links are skipped.
fn empty(root: &Sysroot, path: &str) -> Result<()> {
    match std::fs::symlink_metadata(root.path(path)) {
        Ok(found) if found.is_dir() => root
            .names(path)
            .iter()
            .try_for_each(|name| empty(root, &format!("{path}/{name}"))),
        // Truncate in place, because a daemon would keep writing to a replaced file.
        Ok(found) if found.is_file() && found.len() > 0 => {
            nix::unistd::truncate(&root.path(path), 0).with_context(|| format!("emptying {path}"))
        }
        _ => Ok(()),
    }
}
