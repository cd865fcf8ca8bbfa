//! `cias dead`: the administrator declares that a node is off, so that its guests start elsewhere.

use std::io::BufRead;
use std::net::Ipv4Addr;

use anyhow::{Context, Result};
use cias_cluster::networks::links;
use cias_cluster::voting::view::ElectorView;
use cias_guests::failover_context::MASTER_LOG;
use cias_guests::restore::archive;
use cias_guests::takeover::absence;
use cias_guests::{Guest, GuestMove, Intent, MoveMethod, Plan, gateway, inventory};
use cias_host::outcome::ErrorClass;
use cias_host::prompt::wrong_confirmation;
use cias_host::system::Sysroot;
use cias_platform::cluster::conf;
use cias_platform::guests::ha;
use cias_platform::guests::ha_status::HaStatus;
use cias_platform::{command, pmxcfs};
use cias_site::{Site, installed};

use crate::rpc;

/// Declares `node` dead to the Master. The administrator confirms by typing its name again.
pub fn run(root: &Sysroot, node: &str, is_dry_run: bool, input: impl BufRead) -> Result<String> {
    command::logged(root, "cias dead", MASTER_LOG, |_| {
        let site = installed::load(root)?;
        pmxcfs::require_mounted(root)?;
        let nodes = conf::configured_nodes(root)?;
        let name = nodes
            .iter()
            .find(|name| is_named(name, node))
            .ok_or_else(|| {
                ErrorClass::BadInput.error(format!(
                    "{node:?} is not a node of the cluster, whose nodes are: {}",
                    nodes.join(", ")
                ))
            })?;
        let view = ElectorView::read_fresh(root);
        let master = view.as_ref().and_then(|view| view.leader()?.1.address);
        let (Some(view), Some(master)) = (view, master) else {
            return Err(
                ErrorClass::TryLater.error("no elected Master is heard: `cias status` shows why")
            );
        };
        if view.is_reachable(name) {
            return Err(refused(&format!("{name} is heard")));
        }
        links::refuse_if_online(root, |node| node == name)?;

        let plan = plan_failover(root, &site, &view, name)?;
        let lines = [
            describe_plan(root, &plan, name),
            describe_ha_guests(root, name)?,
            Vec::from_iter(warn_if_unheard(&view, name)),
        ]
        .concat()
        .join("\n");
        if is_dry_run {
            return Ok(lines);
        }
        eprintln!("{}", cias_host::text::lines(&lines));
        eprintln!(
            "If {name} is only cut off, its guests RUN TWICE AND DESTROY THEIR DISKS. Make sure that it is off.\n\
             Type its name to go on:"
        );
        if let Some(why) = wrong_confirmation(input, name, is_named)? {
            return Err(refused(&format!("not confirmed: {why}")));
        }

        declare_dead(&site, master, name, &plan)?;
        Ok(format!(
            "the Master takes the guests of {name} within a minute; a mail and its {MASTER_LOG} show where they run"
        ))
    })
}

fn plan_failover(root: &Sysroot, site: &Site, view: &ElectorView, name: &str) -> Result<Plan> {
    let mut inventory =
        inventory::of_dead_node(root, view, name, gateway::recorded_vm(root, site)?)?;
    let managed_by_ha = ha::managed_guests(root)?;
    inventory
        .guests
        .retain(|guest| !managed_by_ha.contains(&guest.config.id));
    for guest in &mut inventory.guests {
        inventory::look_up_archive(root, guest);
    }
    Ok(cias_guests::planner::plan(&inventory, &Intent::FailOver))
}

fn describe_plan(root: &Sysroot, plan: &Plan, name: &str) -> Vec<String> {
    let mut lines: Vec<String> = plan
        .moves
        .iter()
        .map(|planned| describe_move(root, planned))
        .collect();
    for refusal in &plan.refusals {
        lines.push(format!(
            "guest {} STAYS DOWN: {}",
            refusal.id,
            refusal.why()
        ));
    }
    if lines.is_empty() {
        lines.push(format!("{name} has no guest for the Master to start"));
    }
    lines
}

/// The guests of the node `name` that ha-manager is to run, and has not taken elsewhere.
fn describe_ha_guests(root: &Sysroot, name: &str) -> Result<Vec<String>> {
    let resources = ha::resources(root)?;
    let status = HaStatus::read(root);
    let mut lines = Vec::new();
    for Guest { config, .. } in inventory::stranded_guests(root, name, None)? {
        if resources.get(&config.id).is_some_and(|it| it.is_to_run) {
            let why = status.why_down(config.kind, config.id);
            let guest = inventory::describe_guest(&config);
            lines.push(format!(
                "{guest} IS DOWN, and is not the Master's to start: {why}"
            ));
        }
    }
    Ok(lines)
}

/// A warning for a plan that may lack guests which the Master knows of.
pub fn warn_if_unheard(view: &ElectorView, name: &str) -> Option<String> {
    let is_unheard = !view.is_master && absence::last_running_guests(view, name).is_none();
    is_unheard.then(|| format!("this node does not know which guests ran on {name}: to start more than those that start at boot, run the command on the Master"))
}

/// The line of a plan for a guest of a dead node.
pub fn describe_move(root: &Sysroot, planned: &GuestMove) -> String {
    let GuestMove { id, to, .. } = planned;
    let state = if planned.stays_off {
        "stays off"
    } else {
        "starts"
    };
    match &planned.method {
        MoveMethod::Restore(path) => format!(
            "guest {id} is RESTORED on {to} from {}, or from an older archive if that is unusable, and {state}",
            archive::path_with_age(root, path)
        ),
        _ => format!("guest {id} goes to {to} with its own disks, and {state}"),
    }
}

/// Is `typed` this node's name, with or without a domain?
fn is_named(name: &str, typed: &str) -> bool {
    let host_name = typed.trim().split('.').next();
    host_name.is_some_and(|host_name| host_name.eq_ignore_ascii_case(name))
}

fn refused(why: &str) -> anyhow::Error {
    ErrorClass::Refused.error(format!("no guest is moved: {why}"))
}

/// Declares to the Master that the node `name` is off. The Master refuses if it has signs of life.
/// Otherwise it makes those moves of the `shown` plan that start a guest.
pub fn declare_dead(site: &Site, master: Ipv4Addr, name: &str, shown: &Plan) -> Result<()> {
    let reply = rpc::Client::connect(master, &site.secrets.key, &|_| true)?
        .declare_dead(name, shown)
        .context("the Master may not have the declaration: repeat the command")?;
    reply.map_err(|why| refused(&why))
}

/// Asks the Master to restore the guests that have a local disk on the unreachable node `name`, and
/// returns once their moves are recorded. The Master refuses unless the restore is due and that
/// node has certainly frozen them.
pub fn request_restore(site: &Site, master: Ipv4Addr, name: &str) -> Result<()> {
    rpc::Client::connect(master, &site.secrets.key, &|_| true)?.restore_local_guests(name)
}
