//! Sets the outside addresses of a Zentyal 3.0 through its own shell.
//!
//! Source: zentyal/zentyal, branch 3.0 at 9cd1930, read. The shell (main/core/src/scripts/shell) splits its
//! argument at each semicolon, prints errors, and ends with exit code 0 all the same. So all calls are one
//! expression whose value is printed only if none has failed. The calls are those of main/network/src/EBox/
//! Network.pm, of its `GatewayTable` and of the firewall's `RedirectsTable`.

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

/// The card outside, unless a `router.toml` names another.
const CARD: &str = "eth1";

/// So many calls go into one argument, whose length Linux limits.
const AT_ONCE: usize = 100;

/// Is this machine a Zentyal?
pub fn is_here(root: &Sysroot) -> bool {
    root.is_machine() && root.has(SHELL)
}

/// Sets the address, and saves. On failure Zentyal revokes all that is not saved.
pub fn set(system: &System, outside: Outside) -> Result<()> {
    let root = &system.root;
    let router = if root.has(FILE) {
        Some(load::load(FILE, &load::text(&root.path(FILE))?)?.router)
    } else {
        None
    };
    let calls = calls(outside, router.filter(|router| router.site.is_zentyal))?;
    let action = |name: &str| {
        system
            .runner
            .run(
                &Command::new(ACTION)
                    .args(["--action", name])
                    .limit(Duration::from_mins(15)),
            )
            .map(drop)
    };
    let shell = |calls: &[String]| {
        let expression: String = calls
            .iter()
            .flat_map(|call| ["do { ", call, " }, "])
            .collect();
        let call = Command::new(SHELL)
            .arg(format!("{expression}'{DONE}'"))
            .limit(Duration::from_mins(10));
        let output = system.runner.output(&call)?;
        let said = format!("{} {}", output.stdout.trim(), output.failure());
        anyhow::ensure!(
            output.stdout.lines().last() == Some(DONE),
            "{}",
            said.trim()
        );
        Ok(())
    };
    let Err(error) = calls
        .chunks(AT_ONCE)
        .try_for_each(shell)
        .and_then(|()| action("saveAllModules"))
    else {
        return Ok(());
    };
    action("revokeAllModules")?;
    Err(NotInForce(format!(
        "Zentyal refused it, and the change is revoked: {error:#}"
    ))
    .into())
}

/// The Perl for it. No text of a user gets into it but names and addresses that were judged.
fn calls(outside: Outside, router: Option<Router>) -> Result<Vec<String>> {
    let card = router
        .as_ref()
        .map_or(CARD, |router| &router.wan.device)
        .to_owned();
    let alias = |name: &str, address: Option<Ipv4Addr>, prefix: Option<u8>| {
        let of_card = format!("{NETWORK}->ifaceNetmask('{card}')");
        let mask = prefix.map_or(of_card, |prefix| format!("'{}'", values::mask(prefix)));
        let add = address.map(|address| {
            format!("{NETWORK}->setViface('{card}', '{name}', '{address}', {mask})")
        });
        [format!("{NETWORK}->removeViface('{card}', '{name}', 1)")]
            .into_iter()
            .chain(add)
            .collect::<Vec<_>>()
    };
    Ok(match outside {
        Outside::Own(address, prefix, gateway) => {
            let mask = values::mask(prefix);
            let network = Network {
                base: address & mask,
                prefix,
            };
            if address == gateway || !network.holds(address) || !network.holds(gateway) {
                return Err(Class::BadInput.error(format!(
                    "found {address} and {gateway}, wanted two hosts of {}/{prefix}",
                    network.base
                )));
            }
            // Zentyal changes no address while a router would become unreachable by that.
            vec![
                format!("{NETWORK}->model('GatewayTable')->removeAll(1)"),
                format!("{NETWORK}->setIfaceStatic('{card}', '{address}', '{mask}', 1, 1)"),
                format!(
                    "{NETWORK}->model('GatewayTable')->add(name => 'gw-{card}', ip => '{gateway}', \
                     interface => '{card}', weight => 1, default => 1)"
                ),
            ]
        }
        Outside::Nas(address, prefix) => alias("stor", Some(address), prefix),
        Outside::Guests(index, address, prefix) => {
            let mut all = alias(&format!("vm{index}"), address, prefix);
            all.push(format!(
                "map {{ {REDIRECTS}->removeRow($_) }} grep {{ index({REDIRECTS}->row($_)->valueByName('description') \
                 || '', 'cias {index} ') == 0 }} @{{ {REDIRECTS}->ids() }}"
            ));
            if let Some((mut router, address)) = router.zip(address) {
                router.external.vm = [(index, address)].into();
                let table = Table::of(&router);
                let own = table
                    .forwards
                    .iter()
                    .filter(|forward| *forward.outside.ip() == address);
                all.extend(own.flat_map(|forward| redirects(&router, index, forward)));
            }
            all
        }
    })
}

/// The rows of Zentyal's firewall for one port: one for each network that may come.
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
