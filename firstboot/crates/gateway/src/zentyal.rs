//! Sets the WAN addresses of a Zentyal 3.0 through its own shell.
//!
//! Written from the source: zentyal/zentyal, branch 3.0 at 9cd1930. The shell
//! (`main/core/src/scripts/shell`) splits its argument at each semicolon, and exits with 0 even after
//! an error. All calls therefore form one expression, whose value is printed only if none has failed.
//! The calls are those of `main/network/src/EBox/Network.pm`, its `GatewayTable`, and the firewall's
//! `RedirectsTable`.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;

use super::appliance::NotInForce;
use super::forwards::{Forward, Table};
use super::schema::{Level, Router};
use super::script::Outside;
use super::{FILE, load, values};
use cias_host::outcome::Class;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_site::Network;

/// Runs Perl with Zentyal's modules loaded.
pub const SHELL: &str = "/usr/share/zentyal/shell";

/// Saves or revokes what the shell has changed.
const ACTION: &str = "/usr/share/zentyal/global-action";

const NETWORK: &str = "$global->modInstance('network')";
const REDIRECTS: &str = "$global->modInstance('firewall')->model('RedirectsTable')";
const DONE: &str = "cias-done";

/// The WAN interface, unless a `router.toml` names another.
const CARD: &str = "eth1";

/// Linux limits the length of an argument.
const AT_ONCE: usize = 100;

/// Whether this machine is a Zentyal.
pub fn is_here(root: &Sysroot) -> bool {
    root.is_machine() && root.has(SHELL)
}

/// Sets the address and saves. On failure, Zentyal revokes all unsaved changes.
pub fn set(system: &System, change: Outside) -> Result<()> {
    let root = &system.root;
    let router = if root.has(FILE) {
        Some(load::load(FILE, &load::text(&root.path(FILE))?)?.router)
    } else {
        None
    };
    let calls = calls(change, router.filter(|router| router.site.is_zentyal))?;

    let Err(error) = run_and_save(system, &calls) else {
        return Ok(());
    };
    run_global_action(system, "revokeAllModules")?;
    Err(NotInForce(format!(
        "Zentyal refused it, and the change is revoked: {error:#}"
    ))
    .into())
}

fn run_and_save(system: &System, calls: &[String]) -> Result<()> {
    for batch in calls.chunks(AT_ONCE) {
        let expression: String = batch
            .iter()
            .flat_map(|call| ["do { ", call, " }, "])
            .collect();
        let command = Command::new(SHELL)
            .arg(format!("{expression}'{DONE}'"))
            .limit(Duration::from_mins(10));
        let output = system.runner.output(&command)?;

        if output.stdout.lines().last() != Some(DONE) {
            let message = format!("{} {}", output.stdout.trim(), output.failure());
            anyhow::bail!("{}", message.trim());
        }
    }
    run_global_action(system, "saveAllModules")
}

fn run_global_action(system: &System, action: &str) -> Result<()> {
    let command = Command::new(ACTION).args(["--action", action]);
    system.runner.run(&command.limit(Duration::from_mins(15)))?;
    Ok(())
}

/// The Perl calls for a change. The only user input in them is validated names and addresses.
fn calls(change: Outside, router: Option<Router>) -> Result<Vec<String>> {
    let nic = router
        .as_ref()
        .map_or(CARD, |router| &router.wan.device)
        .to_owned();
    let replace_alias = |name: &str, address: Option<Ipv4Addr>, prefix: Option<u8>| {
        let mask = match prefix {
            Some(prefix) => format!("'{}'", values::mask(prefix)),
            None => format!("{NETWORK}->ifaceNetmask('{nic}')"),
        };
        let mut calls = vec![format!("{NETWORK}->removeViface('{nic}', '{name}', 1)")];
        if let Some(address) = address {
            calls.push(format!(
                "{NETWORK}->setViface('{nic}', '{name}', '{address}', {mask})"
            ));
        }
        calls
    };

    Ok(match change {
        Outside::Own {
            address,
            prefix,
            router: gateway,
        } => {
            let network = Network::containing(address, prefix);
            let mask = network.mask();
            if address == gateway || !network.holds(address) || !network.holds(gateway) {
                return Err(Class::BadInput.error(format!(
                    "found {address} and {gateway}, wanted two hosts of {network}"
                )));
            }

            // Zentyal refuses an address change that would make a router unreachable, so remove those first.
            vec![
                format!("{NETWORK}->model('GatewayTable')->removeAll(1)"),
                format!("{NETWORK}->setIfaceStatic('{nic}', '{address}', '{mask}', 1, 1)"),
                format!(
                    "{NETWORK}->model('GatewayTable')->add(name => 'gw-{nic}', ip => '{gateway}', \
                     interface => '{nic}', weight => 1, default => 1)"
                ),
            ]
        }
        Outside::Nas { address, prefix } => replace_alias("stor", Some(address), prefix),
        Outside::Guests {
            index,
            address,
            prefix,
        } => {
            let mut calls = replace_alias(&format!("vm{index}"), address, prefix);
            calls.push(format!(
                "map {{ {REDIRECTS}->removeRow($_) }} grep {{ index({REDIRECTS}->row($_)->valueByName('description') \
                 || '', 'cias {index} ') == 0 }} @{{ {REDIRECTS}->ids() }}"
            ));
            if let Some((mut router, address)) = router.zip(address) {
                router.external.vm = [(index, address)].into();
                let table = Table::of(&router);
                let forwards = table
                    .forwards
                    .iter()
                    .filter(|forward| *forward.outside.ip() == address);
                calls.extend(forwards.flat_map(|forward| redirects(&router, index, forward)));
            }
            calls
        }
    })
}

/// The rows of Zentyal's firewall for one port: one for each network that may connect.
fn redirects(router: &Router, index: u8, forward: &Forward) -> Vec<String> {
    let from = |network: &String| {
        let (ip, mask) = network.split_once('/').unwrap_or_default();
        format!(
            "source_selected => 'source_ipaddr', source_ipaddr_ip => '{ip}', source_ipaddr_mask => {mask}"
        )
    };
    let mut sources: Vec<String> = match forward.level {
        Level::Public => vec!["source_selected => 'source_any'".into()],
        Level::Workplace => router
            .lists
            .workplace
            .iter()
            .chain(&router.lists.admin)
            .map(from)
            .collect(),
        Level::Admin => router.lists.admin.iter().map(from).collect(),
    };
    sources.sort();
    sources.dedup();

    let Forward {
        outside,
        protocol,
        inside,
        machine,
        service,
        log,
        ..
    } = forward;
    let row = |source: String| {
        format!(
            "{REDIRECTS}->addRow(interface => '{}', origDest_selected => 'origDest_ipaddr', origDest_ipaddr_ip => '{}', \
             origDest_ipaddr_mask => 32, protocol => '{protocol}', external_port_range_type => 'single', \
             external_port_single_port => {}, {source}, destination => '{}', destination_port_selected => \
             'destination_port_other', destination_port_other => {}, snat => 0, log => {}, description => \
             'cias {index} {machine} {service}')",
            router.wan.device,
            outside.ip(),
            outside.port(),
            inside.ip(),
            inside.port(),
            u8::from(*log)
        )
    };
    sources.into_iter().map(row).collect()
}
