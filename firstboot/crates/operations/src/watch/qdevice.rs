//! The Master sets up the site's QDevice while the number of nodes is even, and removes it otherwise.
//! It acts only while all nodes are online, when they have quorum with and without the QDevice.

use std::net::Ipv4Addr;

use anyhow::{Result, bail, ensure};
use cias_cluster::enrol::JOIN_LOCK_FILE;
use cias_cluster::peers::{self, ClusterPeer};
use cias_cluster::qdevice::{QDEVICE_FAILURE_FILE, QdeviceState};
use cias_cluster::{remote, site_file};
use cias_host::files;
use cias_host::outcome::ErrorClass;
use cias_host::system::System;
use cias_platform::cluster::{conf, durability, pvecm, qdevice};
use cias_platform::pmxcfs;
use cias_platform::pmxcfs::cias::QDEVICE_RECORD;

use super::WatchPass;
use crate::common::local_node::LocalNode;
use crate::common::node_lock;
use crate::common::report::OperationReport;

/// The exit code with which ssh reports a failure of its own.
const SSH_FAILURE: i32 = 255;

pub(super) fn check(pass: &WatchPass) -> Result<OperationReport> {
    let result = adapt(pass);
    if pass.may_act {
        let failure_file = pass.local_node.root.path(QDEVICE_FAILURE_FILE);
        match &result {
            Ok(_) => files::remove(&failure_file)?,
            Err(error) => files::write(&failure_file, format!("{error:#}"), 0o644)?,
        }
    }
    result
}

fn adapt(pass: &WatchPass) -> Result<OperationReport> {
    let local_node = pass.local_node;
    let (root, system) = (local_node.root, local_node.system);
    if !local_node.is_master()? {
        return Ok(pass.idle("the Master looks after the QDevice"));
    }
    if site_file::is_behind(root, &local_node.identity.name)? {
        return Ok(pass.idle("this node lacks the cluster's site file"));
    }
    let Some(nodes) = all_nodes_in_service(local_node)? else {
        return Ok(pass.idle("the QDevice changes only while all nodes are online and in service"));
    };

    let state = QdeviceState::read(root, &local_node.site)?;
    let (decision, new_host) = match state {
        QdeviceState::Unneeded => return leave_alone(pass, "the cluster needs no QDevice"),
        QdeviceState::SetUpByHand(_) => {
            return leave_alone(pass, "the QDevice was set up by hand, and stays");
        }
        QdeviceState::Configured(_) if is_set_up_on_all(system, &nodes)? => {
            return Ok(pass.idle("the QDevice is set up on all nodes"));
        }
        QdeviceState::Missing(host)
        | QdeviceState::Configured(host)
        | QdeviceState::Outdated(Some(host)) => {
            // This comes first, so that no QDevice is given up for one that cannot be had.
            require_prerequisites(local_node, &nodes, host)?;
            (format!("set up the QDevice on {host}"), Some(host))
        }
        QdeviceState::Outdated(None) => ("remove the QDevice".to_owned(), None),
    };
    if !pass.may_act {
        return Ok(OperationReport::from_steps([decision]));
    }

    let operation_lock = node_lock::for_background_task(root);
    let join_lock = files::try_lock(&root.path(JOIN_LOCK_FILE), String::new);
    if operation_lock.is_err()
        || join_lock.is_err()
        || QdeviceState::read(root, &local_node.site)? != state
    {
        return Ok(pass.idle("the QDevice waits for a join or an operation"));
    }

    let decision = pass.log_decision(decision);
    if !matches!(state, QdeviceState::Missing(_)) {
        remove(system)?;
    }
    if let Some(host) = new_host {
        set_up(system, &nodes, host)?;
    }
    Ok(OperationReport::from_steps([decision]))
}

/// Forgets the QDevice that CIAS once had, so that none of the administrator's is taken for it.
fn leave_alone(pass: &WatchPass, reason: &str) -> Result<OperationReport> {
    let root = pass.local_node.root;
    if pass.may_act && root.try_exists(QDEVICE_RECORD)? {
        files::remove(&root.path(QDEVICE_RECORD))?;
    }
    Ok(pass.idle(reason))
}

/// `None` without quorum, and while a node is offline, in maintenance or still joining.
fn all_nodes_in_service(local_node: &LocalNode) -> Result<Option<Vec<ClusterPeer>>> {
    let Some(members) = local_node.proven_quorum() else {
        return Ok(None);
    };
    let nodes = peers::all(local_node.root)?;
    let is_complete = nodes.len() == conf::configured_nodes(local_node.root)?.len();
    let is_in_service = |node: &ClusterPeer| members.is_online(&node.name) && !node.in_maintenance;
    Ok((is_complete && nodes.iter().all(is_in_service)).then_some(nodes))
}

/// False for a new node, and after an interrupted setup. A daemon that is merely stopped or cut
/// off is left to the health probe.
fn is_set_up_on_all(system: &System, nodes: &[ClusterPeer]) -> Result<bool> {
    let supported = qdevice::supported_nodes(system.runner)?;
    for node in nodes {
        if !supported.contains(&node.name) && !succeeds_on(system, node, qdevice::IS_SET_UP)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn require_prerequisites(
    local_node: &LocalNode,
    nodes: &[ClusterPeer],
    host: Ipv4Addr,
) -> Result<()> {
    let system = local_node.system;
    for node in nodes {
        if !succeeds_on(system, node, qdevice::IS_INSTALLED)? {
            return Err(ErrorClass::TryLater.error(format!(
                "{} lacks the QDevice's daemon: run `apt install corosync-qdevice` there",
                node.name
            )));
        }
    }

    let me = &local_node.identity.name;
    let login = system.runner.output(&qdevice::check_host(host))?;
    let problem = match login.code {
        0 => return Ok(()),
        SSH_FAILURE => format!(
            "{me} cannot log in to {host} ({}): run `ssh-copy-id -i /root/.ssh/id_rsa root@{host}` on {me}",
            login.failure()
        ),
        _ => format!("{host} lacks the QDevice's server: run `apt install corosync-qnetd` there"),
    };
    Err(ErrorClass::TryLater.error(problem))
}

fn remove(system: &System) -> Result<()> {
    let complaint = pvecm::attempt(system.runner, &qdevice::remove())?;
    let conf = conf::read_shared(&system.root)?;
    if conf.nodes.is_empty() || conf.qdevice_host.is_some() {
        bail!("`pvecm qdevice remove` has failed: {complaint}");
    }
    durability::sync_pmxcfs(&system.root)
}

fn set_up(system: &System, nodes: &[ClusterPeer], host: Ipv4Addr) -> Result<()> {
    // The record comes first, so that the result of an interrupted setup counts as ours.
    pmxcfs::write_shared(&system.root.path(QDEVICE_RECORD), host.to_string())?;
    run_on_all(system, nodes, qdevice::REMOVE_CERTIFICATES)?;
    system.runner.run(&qdevice::set_up(host))?;
    run_on_all(system, nodes, qdevice::SYNC_FILES)
}

fn run_on_all(system: &System, nodes: &[ClusterPeer], shell_command: &str) -> Result<()> {
    for node in nodes {
        system
            .runner
            .run(&remote::ssh_command(system, node)?.arg(shell_command))?;
    }
    Ok(())
}

/// A node that does not answer is an error, not a "no".
fn succeeds_on(system: &System, node: &ClusterPeer, shell_command: &str) -> Result<bool> {
    let output = system
        .runner
        .output(&remote::ssh_command(system, node)?.arg(shell_command))?;
    ensure!(
        output.code != SSH_FAILURE,
        "{} does not answer: {}",
        node.name,
        output.failure()
    );
    Ok(output.code == 0)
}
