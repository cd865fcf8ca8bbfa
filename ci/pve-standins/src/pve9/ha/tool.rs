//! A stand-in for `ha-manager`. Read in the source.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};

use super::status::{Disarm, ManagerStatus, Mode, NodeReport, Service, ServiceState};
use super::{
    edit_resources, find_mut, id_of, queue_command, requested_state, resource_id, resources,
};
use crate::args::Args;
use crate::host::Host;
use crate::pve9::nodes;
use crate::pve9::options::Options;
use crate::pve9::sections::Section;
use crate::pvesm::schema::split_list;
use crate::{clock, etc_pve};

const PROPERTIES: &str = "auto-rebalance? comment failback? max_relocate max_restart state";
const STATES: [&str; 5] = ["started", "stopped", "enabled", "disabled", "ignored"];
/// A daemon whose last report is older than so many seconds counts as dead.
const MAX_REPORT_AGE: u64 = 30;

pub fn run(host: &Host, mut args: Args) -> Result<u8> {
    let mut command = args.take_first().unwrap_or_default();
    if ["migrate", "relocate"].contains(&command.as_str()) {
        command.insert_str(0, "crm-command ");
    }
    while ["crm-command", "crm-command node-maintenance"].contains(&command.as_str()) {
        command = format!("{command} {}", args.take_first().unwrap_or_default());
    }
    let parse = |usage, known: &str| Options::parse(usage, known, &args.remaining);
    let verb = command.rsplit(' ').next().unwrap_or_default();

    match command.as_str() {
        "add" => add(host, parse("ha-manager add <sid> [OPTIONS]", PROPERTIES)?)?,
        "set" => {
            let known = format!("{PROPERTIES} delete");
            set(host, parse("ha-manager set <sid> [OPTIONS]", &known)?)?;
        }
        "remove" => remove(host, &parse("ha-manager remove <sid> [OPTIONS]", "purge?")?)?,
        "config" => {
            parse("ha-manager config [OPTIONS]", "")?;
            print_config(host);
        }
        "status" => {
            parse("ha-manager status [OPTIONS]", "")?;
            for entry in current_status(host) {
                let text = |key: &str| entry[key].as_str().unwrap_or_default();
                println!("{} {}", text("type"), text("status"));
            }
        }
        "crm-command migrate" | "crm-command relocate" => {
            let options = parse("ha-manager crm-command migrate <sid> <node>", "")?;
            let id = managed_id(host, &options)?;
            queue_command(host, &format!("{verb} {id} {}", options.text("node")))?;
        }
        "crm-command stop" => {
            let options = parse("ha-manager crm-command stop <sid> <timeout>", "")?;
            let id = managed_id(host, &options)?;
            queue_command(host, &format!("stop {id} {}", options.text("timeout")))?;
        }
        "crm-command node-maintenance enable" | "crm-command node-maintenance disable" => {
            let options = parse("ha-manager crm-command node-maintenance enable <node>", "")?;
            let node = nodes::find(host, options.text("node"))?.name;
            queue_command(host, &format!("{verb}-node-maintenance {node}"))?;
        }
        "crm-command disarm-ha" => {
            let options = parse("ha-manager crm-command disarm-ha <resource-mode>", "")?;
            options.require_one_of("resource-mode", &["freeze", "ignore"])?;
            queue_command(
                host,
                &format!("disarm-ha {}", options.text("resource-mode")),
            )?;
        }
        "crm-command arm-ha" => {
            parse("ha-manager crm-command arm-ha", "")?;
            queue_command(host, "arm-ha")?;
        }
        _ => bail!("ERROR: unknown command 'ha-manager {command}'"),
    }
    Ok(0)
}

/// `vm:100`, also from a bare VMID.
fn full_id(host: &Host, options: &Options) -> Result<String> {
    let text = options.text("sid");
    if let Ok(vmid) = text.parse() {
        let guest = nodes::guests(host).remove(&vmid);
        let guest = guest.with_context(|| {
            format!("unable to detect SID from VMID - VM/CT {vmid} does not exist")
        })?;
        return Ok(resource_id(guest.kind, vmid));
    }
    match text.split_once(':') {
        Some(("vm" | "ct", vmid)) if vmid.parse::<u32>().is_ok() => Ok(text.to_owned()),
        _ => Err(options.invalid(
            "sid",
            "invalid format - value does not look like a valid ha resource id",
        )),
    }
}

fn managed_id(host: &Host, options: &Options) -> Result<String> {
    let id = full_id(host, options)?;
    ensure!(
        super::is_managed(host, id[3..].parse()?),
        "resource '{id}' is not HA managed"
    );
    require_no_error(host, &id)?;
    Ok(id)
}

fn require_no_error(host: &Host, id: &str) -> Result<()> {
    let service = ManagerStatus::read(host).service_status.remove(id);
    ensure!(
        service.is_none_or(|service| service.state != ServiceState::Error),
        "service '{id}' in error state, must be disabled and fixed first"
    );
    Ok(())
}

/// The properties of a command line, as they are stored.
fn properties(mut options: Options) -> Result<BTreeMap<String, String>> {
    options.require_one_of("state", &STATES)?;
    options.number("max_restart", 0)?;
    options.number("max_relocate", 0)?;
    options.take("sid");
    if let Some(comment) = options.values.get_mut("comment") {
        *comment = comment.replace('%', "%25").replace(':', "%3A");
    }
    Ok(options.values)
}

fn add(host: &Host, options: Options) -> Result<()> {
    nodes::require_quorum(host)?;
    let id = full_id(host, &options)?;
    let vmid = id[3..].parse()?;
    ensure!(
        nodes::guests(host).contains_key(&vmid),
        "resource '{id}' does not exist in cluster"
    );

    let new = Section {
        id: vmid.to_string(),
        kind: id[..2].to_owned(),
        values: properties(options)?,
    };
    edit_resources(host, |resources| {
        ensure!(
            find_mut(resources, &id).is_err(),
            "resource ID '{id}' already defined"
        );
        resources.push(new);
        Ok(())
    })
    .context("create resource failed")
}

fn set(host: &Host, mut options: Options) -> Result<()> {
    let id = full_id(host, &options)?;
    if options.text("state") != "disabled" {
        require_no_error(host, &id)?;
    }
    let deleted = split_list(&options.take("delete"));
    let changes = properties(options)?;
    edit_resources(host, |resources| {
        let values = &mut find_mut(resources, &id)?.values;
        values.retain(|name, _| !deleted.contains(name));
        values.extend(changes);
        Ok(())
    })
    .context("update resource failed")
}

fn remove(host: &Host, options: &Options) -> Result<()> {
    let id = full_id(host, options)?;
    edit_resources(host, |resources| {
        ensure!(
            find_mut(resources, &id).is_ok(),
            "cannot delete service '{id}', not HA managed!"
        );
        resources.retain(|resource| id_of(resource) != id);
        Ok(())
    })
}

fn print_config(host: &Host) {
    let mut resources = resources(host);
    resources.sort_by_key(id_of);
    for resource in resources {
        println!("{}", id_of(&resource));
        for (name, value) in &resource.values {
            println!("\t{name} {}", value.replace("%3A", ":").replace("%25", "%"));
        }
        println!();
    }
}

/// The name of a state or a mode in the files.
fn name_of(state: impl serde::Serialize) -> String {
    json!(state).as_str().unwrap_or_default().to_owned()
}

/// The entries of /cluster/ha/status/current.
pub fn current_status(host: &Host) -> Vec<Value> {
    const DEAD: &str = "old timestamp - dead?";
    let is_fresh = |time: u64| clock::unix_now().saturating_sub(time) <= MAX_REPORT_AGE;
    let entry = |id: &str, node: &str, status: String| {
        let kind = id.split(':').next();
        json!({"id": id, "type": kind, "node": node, "status": status})
    };
    let (me, status) = (host.name(), ManagerStatus::read(host));

    let is_quorate = etc_pve::is_quorate(host);
    let text = if is_quorate {
        "OK".to_owned()
    } else {
        format!("No quorum on node '{me}'!")
    };
    let mut entries = vec![entry("quorum", &me, text)];
    entries[0]["quorate"] = u8::from(is_quorate).into();

    let master = &status.master_node;
    let state = if is_fresh(status.timestamp) {
        "active"
    } else {
        DEAD
    };
    if !master.is_empty() {
        let time = clock::ctime(status.timestamp);
        entries.push(entry(
            "master",
            master,
            format!("{master} ({state}, {time})"),
        ));
    }
    let node = if master.is_empty() { &me } else { master };
    let (armed, text) = fencing_state(&status, is_fresh(status.timestamp));
    let mut fencing = entry("fencing", node, text);
    fencing["armed-state"] = armed.into();
    entries.push(fencing);

    for node in status.node_status.keys() {
        let report = NodeReport::read(host, node);
        let is_alive = is_fresh(report.timestamp);
        let is_waiting = report.state == "wait_for_agent_lock";
        let state = match report.mode {
            Mode::Active | Mode::Restart | Mode::Shutdown if !is_alive => DEAD.to_owned(),
            Mode::Active if is_waiting && status.active_count(node) == 0 => "idle".to_owned(),
            Mode::Active => report.state,
            mode => format!("{} mode", name_of(mode)),
        };
        let watchdog = if is_alive && !is_waiting {
            "active"
        } else if report.mode == Mode::Disarm {
            "released"
        } else {
            "standby"
        };
        let time = clock::ctime(report.timestamp);
        let text = format!("{node} ({state}, watchdog {watchdog}, {time})");
        entries.push(entry(&format!("lrm:{node}"), node, text));
    }

    let owners = nodes::guests(host);
    for resource in resources(host) {
        let (id, wanted) = (id_of(&resource), requested_state(&resource));
        let service = status.service_status.get(&id);
        let owner = resource.id.parse().ok().and_then(|vmid| owners.get(&vmid));
        let node = service
            .map(|s| &*s.node)
            .or(owner.map(|owner| &*owner.node));
        let (node, state) = (node.unwrap_or("---"), shown_state(service, wanted));

        let mut entry = entry(
            &format!("service:{id}"),
            node,
            format!("{id} ({node}, {state})"),
        );
        entry["sid"] = id.into();
        entry["state"] = state.into();
        entry["request_state"] = wanted.into();
        if let Some(service) = service {
            entry["crm_state"] = json!(service.state);
        }
        entries.push(entry);
    }
    entries
}

/// The value of `armed-state`, and the text of that entry.
fn fencing_state(status: &ManagerStatus, is_active: bool) -> (&str, String) {
    match &status.disarm {
        Some(Disarm { mode, state }) => {
            let watchdog = if status.is_fully_disarmed() {
                "released"
            } else {
                "active"
            };
            (
                state,
                format!("{state}, resource mode: {mode} (CRM watchdog {watchdog})"),
            )
        }
        None if is_active => ("armed", "armed (CRM watchdog active)".to_owned()),
        None => ("standby", "standby (CRM watchdog standby)".to_owned()),
    }
}

fn shown_state(service: Option<&Service>, wanted: &str) -> String {
    let shown = match (service.map(|s| (s.state, s.running.is_some())), wanted) {
        (_, "ignored") => "ignored",
        (None, _) => "queued",
        (Some((ServiceState::Stopped, _)), "started")
        | (Some((ServiceState::Started, false)), _) => "starting",
        (Some((ServiceState::Stopped, _)), "disabled") => "disabled",
        (Some((ServiceState::Started, _)), "stopped" | "disabled") => "stopping",
        (Some((state, _)), _) => return name_of(state),
    };
    shown.to_owned()
}
