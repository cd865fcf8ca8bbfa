//! The five setup scripts of the original CIAS design. Each is a symlink to this program, in the
//! appliance and in a Zentyal 3.
//!
//! They have their own contract. The exit code is 0 for success, 2 for usage, 3 for an invalid
//! value, 4 for a change that failed and was rolled back, and 1 otherwise. The last line is `OK`,
//! or `ERROR` with a message. They are idempotent.

use std::io::BufRead;
use std::net::Ipv4Addr;

use anyhow::{Context, Result};
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_host::{files, text};
use cias_site::values::{accept_if, address, is_lower_case_of};

use super::administrators::{self, unix_accounts};
use super::appliance::{self, ActivationFailed};
use super::edit::{self, Setting};
use super::store::ROUTER_TOML;
use super::{change, load, values, zentyal};

/// The directory of the symlinks.
pub const SCRIPT_DIR: &str = "/opt/cias";

const CREATE_USER: &str = "create_user.sh";
const SETUP_IP_PROXMOX: &str = "setup_ip_proxmox.sh";
const SETUP_IP_NAS: &str = "setup_ip_nas.sh";
const SETUP_IP_VM: &str = "setup_ip_vm.sh";
const DEV_CLEAN: &str = "dev_clean.sh";

pub const SCRIPT_NAMES: [&str; 5] = [
    CREATE_USER,
    SETUP_IP_PROXMOX,
    SETUP_IP_NAS,
    SETUP_IP_VM,
    DEV_CLEAN,
];

/// The group of the appliance's administrators.
pub const ADMIN_GROUP: &str = "cias-admin";

/// The scripts that an administrator of the appliance may run with sudo.
pub(crate) const ADDRESS_SCRIPTS: [&str; 3] = [SETUP_IP_PROXMOX, SETUP_IP_NAS, SETUP_IP_VM];

/// The WAN address that a script sets.
#[derive(Clone, Copy)]
pub(super) enum WanAddressChange {
    /// The gateway's own address, with the prefix length and the upstream router.
    Gateway {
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

enum ScriptAction<'a> {
    CreateUser(&'a str),
    SetAddress(WanAddressChange),
    Clean,
}

/// Runs the script `name`. Returns its exit code and its last line.
pub fn run(system: &System, name: &str, args: &[String], input: impl BufRead) -> (u8, String) {
    let Err(error) =
        parse_action(name, args).and_then(|action| perform(system, name, &action, input))
    else {
        return (0, "OK".into());
    };

    let code = match ErrorClass::of(&error) {
        _ if error.is::<ActivationFailed>() => 4,
        class @ (ErrorClass::Usage | ErrorClass::BadInput) => class as u8,
        _ => 1,
    };
    let message = text::line(&format!("{error:#}").replace('\n', " "));
    (code, format!("ERROR {message}"))
}

fn parse_argument<T>(
    what: &str,
    input: &str,
    accept: impl Fn(&str) -> Result<T, String>,
) -> Result<T> {
    accept(input).map_err(|wanted| {
        ErrorClass::BadInput.error(format!("{what}: found {input:?}, wanted {wanted}"))
    })
}

fn parse_action<'a>(name: &str, args: &'a [String]) -> Result<ScriptAction<'a>> {
    let parse_ip = |input: &str| parse_argument("IP", input, address);
    let parse_mask = |input: &str| parse_argument("NETMASK", input, values::netmask);
    let parse_optional_mask =
        |rest: &[&str]| rest.first().map(|input| parse_mask(input)).transpose();
    let parse_index = |input: &str| parse_argument("INDEX", input, values::guest_index);

    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let change = match (name, &args[..]) {
        (_, ["--help" | "-h"]) => return Err(usage_error(name)),
        (CREATE_USER, [user]) => return Ok(ScriptAction::CreateUser(user)),
        (DEV_CLEAN, []) => return Ok(ScriptAction::Clean),
        (SETUP_IP_PROXMOX, [ip, netmask, router]) => WanAddressChange::Gateway {
            address: parse_ip(ip)?,
            prefix: parse_mask(netmask)?,
            router: parse_argument("GATEWAY", router, address)?,
        },
        (SETUP_IP_NAS, [ip, rest @ ..]) if rest.len() <= 1 => WanAddressChange::Nas {
            address: parse_ip(ip)?,
            prefix: parse_optional_mask(rest)?,
        },
        (SETUP_IP_VM, [index, "-"]) => WanAddressChange::Guests {
            index: parse_index(index)?,
            address: None,
            prefix: None,
        },
        (SETUP_IP_VM, [index, ip, rest @ ..]) if rest.len() <= 1 => WanAddressChange::Guests {
            index: parse_index(index)?,
            address: Some(parse_ip(ip)?),
            prefix: parse_optional_mask(rest)?,
        },
        _ => return Err(usage_error(name)),
    };
    Ok(ScriptAction::SetAddress(change))
}

fn usage_error(name: &str) -> anyhow::Error {
    let arguments = match name {
        CREATE_USER => "NAME, and the password on standard input",
        SETUP_IP_PROXMOX => "IP NETMASK GATEWAY",
        SETUP_IP_NAS => "IP [NETMASK]",
        SETUP_IP_VM => "INDEX IP [NETMASK], or INDEX -",
        DEV_CLEAN => "without arguments",
        _ => {
            return ErrorClass::Usage.error(format!(
                "found {name}, wanted one of: {}",
                SCRIPT_NAMES.join(", ")
            ));
        }
    };
    ErrorClass::Usage.error(format!("usage: {name} {arguments}"))
}

fn perform(system: &System, name: &str, action: &ScriptAction, input: impl BufRead) -> Result<()> {
    let root = &system.root;
    let is_zentyal = !appliance::is_appliance(root);
    if is_zentyal && !zentyal::is_zentyal(root) {
        return Err(ErrorClass::Refused.error(format!(
            "this is not the gateway VM (it has neither {} nor {}): run {name} in VM 100",
            appliance::APPLIANCE_MARKER,
            zentyal::ZENTYAL_SHELL
        )));
    }

    root.require_root(name)?;
    match action {
        ScriptAction::CreateUser(user) => create_user(system, user, is_zentyal, input),
        ScriptAction::SetAddress(change) if is_zentyal => zentyal::set_wan_address(system, *change),
        ScriptAction::SetAddress(change) => {
            change::edit(system, name, |text| with_address(text, *change))?;
            Ok(())
        }
        ScriptAction::Clean => clean_for_cloning(root),
    }
}

/// Applies an address change to the text of `router.toml`.
fn with_address(text: &str, change: WanAddressChange) -> Result<String> {
    let setting = |key: &str, value: Option<Ipv4Addr>| -> Setting {
        (key.to_owned(), value.map(|value| value.to_string().into()))
    };
    let (settings, expected_prefix) = match change {
        WanAddressChange::Gateway {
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
        WanAddressChange::Nas { address, prefix } => {
            (vec![setting("external.nas", Some(address))], prefix)
        }
        WanAddressChange::Guests {
            index,
            address,
            prefix,
        } => (
            vec![setting(&format!("external.vm.{index}"), address)],
            prefix,
        ),
    };

    let known = load::load(ROUTER_TOML, text)?.router.wan.prefix;
    if let Some(prefix) = expected_prefix
        && prefix != known
    {
        return Err(ErrorClass::BadInput.error(format!(
            "NETMASK: found {}, wanted {}: all addresses outside lie in one network, which setup_ip_proxmox.sh sets",
            values::mask(prefix),
            values::mask(known)
        )));
    }
    edit::set_keys(text, &settings)
}

pub(crate) fn user_name(text: &str) -> Result<String, String> {
    let is_valid = text.len() <= 32
        && text.starts_with(|c: char| c.is_ascii_lowercase())
        && is_lower_case_of(text, "-_");
    accept_if(
        is_valid,
        text,
        "lower-case letters, digits, - and _, a letter first, at most 32",
    )
}

/// Creates an administrator, or gives an existing one a new password.
fn create_user(system: &System, user: &str, is_zentyal: bool, input: impl BufRead) -> Result<()> {
    parse_argument("NAME", user, user_name)?;

    if unix_accounts::is_system_account(user)? {
        return Err(ErrorClass::BadInput.error(format!(
            "NAME: {user} is a system account: choose another name"
        )));
    }

    let mut line = String::new();
    // If this fails, `line` stays empty and is refused below.
    let _ = input.take(1024).read_line(&mut line);
    let password = line.trim_end_matches(['\r', '\n']);
    if !(6..=255).contains(&password.chars().count()) || password.contains(char::is_control) {
        return Err(ErrorClass::BadInput.error(
            "standard input must be a line with a password of 6 to 255 characters, or its \
                    hash",
        ));
    }

    if !is_zentyal {
        return administrators::create(system, user, password);
    }

    unix_accounts::set_password(system, user, password)?;
    // In a Zentyal, members of the group sudo administer the web interface.
    unix_accounts::add_to_group(system, user, "sudo")
}

/// Removes what a clone of this machine must not inherit. `router.toml` and its versions stay.
fn clean_for_cloning(root: &Sysroot) -> Result<()> {
    for name in root.list_dir("/home") {
        files::remove(&root.path(&format!("/home/{name}/.bash_history")))?;
    }
    files::remove(&root.path("/root/.bash_history"))?;
    remove_matching(root, "/etc/ssh", |name| name.starts_with("ssh_host_"))?;
    remove_matching(root, "/var/cache/apt", |name| name.ends_with("cache.bin"))?;
    remove_matching(root, "/var/cache/apt/archives", |name| {
        name.rsplit('.').next() == Some("deb")
    })?;

    for path in [
        "/etc/machine-id",
        "/var/lib/cias-router/leases",
        "/var/lib/dhcp/dhcpd.leases",
    ] {
        truncate_all(root, path)?;
    }
    truncate_all(root, "/var/log")
}

fn remove_matching(root: &Sysroot, directory: &str, matches: fn(&str) -> bool) -> Result<()> {
    for name in root.list_dir(directory).iter().filter(|name| matches(name)) {
        files::remove(&root.path(&format!("{directory}/{name}")))?;
    }
    Ok(())
}

/// Truncates a file, or all files below a directory: daemons need their logs to exist. Links are
/// skipped.
fn truncate_all(root: &Sysroot, path: &str) -> Result<()> {
    match std::fs::symlink_metadata(root.path(path)) {
        Ok(found) if found.is_dir() => root
            .list_dir(path)
            .iter()
            .try_for_each(|name| truncate_all(root, &format!("{path}/{name}"))),
        // Truncate in place, because a daemon would keep writing to a replaced file.
        Ok(found) if found.is_file() && found.len() > 0 => {
            nix::unistd::truncate(&root.path(path), 0).with_context(|| format!("emptying {path}"))
        }
        _ => Ok(()),
    }
}
