//! Sets the WAN addresses of a Zentyal 3.0 through its own shell.
//!
//! Written from the source: zentyal/zentyal, branch 3.0 at 9cd1930. The shell
//! (`main/core/src/scripts/shell`) splits its argument at each semicolon, and exits with 0 even
//! after an error. All calls therefore form one expression, whose value is printed only if none has
//! failed. The calls are those of `main/network/src/EBox/Network.pm`, its `GatewayTable`, and the
//! firewall's `RedirectsTable`.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_site::Network;

use super::appliance::ActivationFailed;
use super::forwards::{ForwardTable, PortForward};
use super::schema::{AccessLevel, RouterConfig};
use super::script::WanAddressChange;
use super::{ROUTER_TOML_PATH, load, values};

/// Runs Perl with Zentyal's modules loaded.
pub(crate) const ZENTYAL_SHELL: &str = "/usr/share/zentyal/shell";

/// Saves or revokes what the shell has changed.
const GLOBAL_ACTION: &str = "/usr/share/zentyal/global-action";

const NETWORK_MODULE: &str = "$global->modInstance('network')";
const REDIRECTS_TABLE: &str = "$global->modInstance('firewall')->model('RedirectsTable')";
const SUCCESS_MARKER: &str = "cias-done";

/// The WAN interface, unless a `router.toml` names another.
const DEFAULT_WAN_INTERFACE: &str = "eth1";

/// Linux limits the length of an argument.
const CALLS_PER_BATCH: usize = 100;

/// Whether this machine is a Zentyal.
pub(crate) fn is_zentyal(root: &Sysroot) -> bool {
    root.is_real() && root.exists(ZENTYAL_SHELL)
}

/// Sets the address and saves. On failure, Zentyal revokes all unsaved changes.
pub(crate) fn set_wan_address(system: &System, change: WanAddressChange) -> Result<()> {
    let root = &system.root;
    let router = if root.exists(ROUTER_TOML_PATH) {
        let text = load::read_text(&root.path(ROUTER_TOML_PATH))?;
        Some(load::load(ROUTER_TOML_PATH, &text)?.router)
    } else {
        None
    };
    let calls = perl_calls(change, router.filter(|router| router.site.is_zentyal))?;

    let Err(error) = run_and_save(system, &calls) else {
        return Ok(());
    };
    run_global_action(system, "revokeAllModules")?;
    let message = format!("Zentyal refused it, and the change is revoked: {error:#}");
    Err(ActivationFailed(message).into())
}

fn run_and_save(system: &System, calls: &[String]) -> Result<()> {
    for batch in calls.chunks(CALLS_PER_BATCH) {
        let expression: String = batch
            .iter()
            .flat_map(|call| ["do { ", call, " }, "])
            .collect();
        let command = Command::new(ZENTYAL_SHELL)
            .arg(format!("{expression}'{SUCCESS_MARKER}'"))
            .timeout(Duration::from_mins(10));
        let output = system.runner.output(&command)?;

        if output.stdout.lines().last() != Some(SUCCESS_MARKER) {
            let message = format!("{} {}", output.stdout.trim(), output.failure());
            anyhow::bail!("{}", message.trim());
        }
    }
    run_global_action(system, "saveAllModules")
}

fn run_global_action(system: &System, action: &str) -> Result<()> {
    let command = Command::new(GLOBAL_ACTION).args(["--action", action]);
    system
        .runner
        .run(&command.timeout(Duration::from_mins(15)))?;
    Ok(())
}

/// The Perl calls for a change. The only user input in them is validated names and addresses.
fn perl_calls(change: WanAddressChange, router: Option<RouterConfig>) -> Result<Vec<String>> {
    let nic = router
        .as_ref()
        .map_or(DEFAULT_WAN_INTERFACE, |router| &router.wan.device)
        .to_owned();
    let replace_alias = |name: &str, address: Option<Ipv4Addr>, prefix: Option<u8>| {
        let mask = match prefix {
            Some(prefix) => format!("'{}'", values::mask(prefix)),
            None => format!("{NETWORK_MODULE}->ifaceNetmask('{nic}')"),
        };
        let mut calls = vec![format!(
            "{NETWORK_MODULE}->removeViface('{nic}', '{name}', 1)"
        )];
        if let Some(address) = address {
            calls.push(format!(
                "{NETWORK_MODULE}->setViface('{nic}', '{name}', '{address}', {mask})"
            ));
        }
        calls
    };

    Ok(match change {
        WanAddressChange::Gateway {
            address,
            prefix,
            router: gateway,
        } => {
            let network = Network::containing(address, prefix);
            let mask = network.mask();
            if address == gateway
                || !network.has_host_address(address)
                || !network.has_host_address(gateway)
            {
                return Err(ErrorClass::BadInput.error(format!(
                    "found {address} and {gateway}, wanted two hosts of {network}"
                )));
            }

            // Zentyal refuses an address change that would make a router unreachable, so remove
            // those first.
            vec![
                format!("{NETWORK_MODULE}->model('GatewayTable')->removeAll(1)"),
                format!("{NETWORK_MODULE}->setIfaceStatic('{nic}', '{address}', '{mask}', 1, 1)"),
                format!(
                    "{NETWORK_MODULE}->model('GatewayTable')->add(name => 'gw-{nic}', ip => '{gateway}', \
                     interface => '{nic}', weight => 1, default => 1)"
                ),
            ]
        }
        WanAddressChange::Nas { address, prefix } => replace_alias("stor", Some(address), prefix),
        WanAddressChange::Guests {
            index,
            address,
            prefix,
        } => {
            let mut calls = replace_alias(&format!("vm{index}"), address, prefix);
            calls.push(format!(
                "map {{ {REDIRECTS_TABLE}->removeRow($_) }} grep {{ index({REDIRECTS_TABLE}->row($_)->valueByName('description') \
                 || '', 'cias {index} ') == 0 }} @{{ {REDIRECTS_TABLE}->ids() }}"
            ));
            if let Some((mut router, address)) = router.zip(address) {
                router.external.vm = [(index, address)].into();
                let table = ForwardTable::of(&router);
                let forwards = table
                    .forwards
                    .iter()
                    .filter(|forward| *forward.outside.ip() == address)
                    .flat_map(|forward| forward.single_ports());
                calls.extend(forwards.flat_map(|forward| redirect_calls(&router, index, &forward)));
            }
            calls
        }
    })
}

/// The rows of Zentyal's firewall for one port: one for each network that may connect.
fn redirect_calls(router: &RouterConfig, index: u8, forward: &PortForward) -> Vec<String> {
    let from = |network: &String| {
        let (ip, mask) = network.split_once('/').unwrap_or_default();
        format!(
            "source_selected => 'source_ipaddr', source_ipaddr_ip => '{ip}', source_ipaddr_mask => {mask}"
        )
    };
    let sources: BTreeSet<String> = match forward.level {
        AccessLevel::Public => ["source_selected => 'source_any'".into()].into(),
        AccessLevel::Workplace => router
            .lists
            .workplace
            .iter()
            .chain(&router.lists.admin)
            .map(from)
            .collect(),
        AccessLevel::Admin => router.lists.admin.iter().map(from).collect(),
    };

    let PortForward {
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
            "{REDIRECTS_TABLE}->addRow(interface => '{}', origDest_selected => 'origDest_ipaddr', origDest_ipaddr_ip => '{}', \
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
