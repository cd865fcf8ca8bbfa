//! A stand-in for `pct`. All of it was read in the source; there is no transcript.

use anyhow::{Result, bail};

use super::{name, restore, run_common, settings, state};
use crate::args::Args;
use crate::db::vm::GuestKind::Lxc;
use crate::failure::die;
use crate::guests::{find_guest_on, local_guests};
use crate::host::Host;
use crate::pve9::nodes;
use crate::pve9::options::Options;

const SETTINGS: &str = "arch cores dev# features hostname lock memory mp# net# onboot? ostype \
    protection? rootfs startup swap tags template? unprivileged?";

pub fn run(host: &Host, mut args: Args) -> Result<u8> {
    let command = args.take_first().unwrap_or_default();
    let (usage, known) = match command.as_str() {
        "list" => ("pct list", String::new()),
        "create" => (
            "pct create <vmid> <ostemplate> [OPTIONS]",
            format!("{SETTINGS} start?"),
        ),
        "restore" => (
            "pct restore <vmid> <ostemplate> [OPTIONS]",
            "allow-identity-mismatch? force? storage unique?".into(),
        ),
        "set" => ("pct set <vmid> [OPTIONS]", format!("{SETTINGS} delete")),
        "status" => ("pct status <vmid> [OPTIONS]", String::new()),
        "config" => ("pct config <vmid> [OPTIONS]", String::new()),
        "unlock" => ("pct unlock <vmid>", String::new()),
        "destroy" => ("pct destroy <vmid> [OPTIONS]", String::new()),
        "start" => ("pct start <vmid> [OPTIONS]", String::new()),
        "stop" => ("pct stop <vmid> [OPTIONS]", "skiplock?".into()),
        "shutdown" => ("pct shutdown <vmid> [OPTIONS]", "forceStop? timeout".into()),
        "migrate" => (
            "pct migrate <vmid> <target> [OPTIONS]",
            "online? restart? timeout".into(),
        ),
        _ => bail!("ERROR: unknown command 'pct {command}'"),
    };
    let options = Options::parse(usage, &known, &args.remaining)?;

    match command.as_str() {
        "list" => print_list(host),
        "create" => settings::create(host, Lxc, &options)?,
        "set" => settings::set(host, Lxc, &options)?,
        "restore" => restore::restore_container(host, &options)?,
        _ => run_common(host, Lxc, &command, &options)?,
    }
    Ok(0)
}

/// A stand-in for LXC's own program, which does not care which node has the configuration.
#[expect(clippy::needless_pass_by_value, reason = "all programs have one type")]
pub fn lxc_stop(host: &Host, args: Args) -> Result<u8> {
    let options = Options::parse("lxc-stop -n NAME", "n", &args.remaining)?;
    let name = options.text("n");
    let owner = nodes::guests(host).remove(&name.parse()?);
    let guest = owner.and_then(|owner| find_guest_on(host, &owner.node, Lxc, name).ok());
    match guest.filter(|guest| guest.pid(host).is_some()) {
        Some(guest) => guest.stop(host).map(|()| 0),
        None => Err(die(2, format!("{name} is not running"))),
    }
}

/// Without guests even the header is left out.
fn print_list(host: &Host) {
    let print = |id: &str, state: &str, lock: &str, name: &str| {
        println!("{id:<10} {state:<10} {lock:<12} {name:<20}");
    };
    let guests = local_guests(host, Lxc);
    if !guests.is_empty() {
        print("VMID", "Status", "Lock", "Name");
    }
    for guest in &guests {
        let id = guest.id.to_string();
        print(&id, state(host, guest), guest.value("lock:"), &name(guest));
    }
}
