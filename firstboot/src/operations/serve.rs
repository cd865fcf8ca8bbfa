//! The entry point of every operation, and the receiving side of [requests](super::request).

use std::time::Duration;

use anyhow::Result;
use cias_host::files;
use cias_host::system::Sysroot;
use cias_platform::cluster::ha_fencing;
use cias_platform::command;
use cias_site::installed;
use serde_json::Value;

use super::local_node::{Confirmation, LocalNode, OPERATIONS_LOG};
use super::repair::participant as repair;
use super::request::{self, AnyRequest, Request};
use super::watch::{mounts, power};
use super::{
    adopt, apply, chunkserver_auth, disarm, evacuate, forget, leave, moosefs_upgrade, rebuild,
    remove, revert, rotate, site_maintenance, ticket_key, upgrade,
};
use crate::cluster::remote;
use crate::master::guests;
use crate::services::backup;
use crate::state::journal;

const REQUEST_LOCK: &str = "/run/cias/order.lock";

/// Loads this node's site and identity, and runs `operation`. The log names it `command_line`.
pub(crate) fn run_operation<T>(
    root: &Sysroot,
    command_line: &str,
    operation: impl FnOnce(&LocalNode) -> Result<T>,
) -> Result<T> {
    command::logged(root, command_line, OPERATIONS_LOG, |system| {
        operation(&LocalNode {
            system,
            root,
            site: installed::load(root)?,
            identity: journal::read_identity(root)?,
            handle_request,
        })
    })
}

/// `cias obey`: answers the request on standard input.
pub(crate) fn serve_request(root: &Sysroot) -> Result<()> {
    remote::serve(|request: AnyRequest| {
        run_operation(root, "cias obey", |local_node| {
            handle_request(local_node, request)
        })
    })
}

/// Serialises a reply, whose type the compiler checks against the request `R`.
fn reply<R: Request>(value: Result<R::Reply>) -> Result<Value> {
    Ok(serde_json::to_value(value?)?)
}

#[expect(clippy::too_many_lines, reason = "one arm for each request")]
fn handle_request(local_node: &LocalNode, request: AnyRequest) -> Result<Value> {
    let _lock = if request.needs_lock() {
        Some(files::lock_blocking(&local_node.root.path(REQUEST_LOCK))?)
    } else {
        None
    };

    match request {
        AnyRequest::ReceiveGuest(arrival) => {
            reply::<request::ReceiveGuest>(evacuate::receive_guest(local_node, &arrival))
        }
        AnyRequest::SendGuest(migration) | AnyRequest::SendGuestWithoutOverwriting(migration) => {
            reply::<request::SendGuest>(evacuate::migrate_guest(local_node, &migration))
        }
        AnyRequest::AdoptGuest(adoption) => {
            reply::<request::AdoptGuest>(adopt::adopt_guest(local_node, adoption))
        }
        AnyRequest::KeepGatewayArchive => reply::<request::KeepGatewayArchive>(backup::run(
            local_node.root,
            Duration::from_hours(1),
        )),
        AnyRequest::Revert(step) => {
            reply::<request::Revert>(revert::execute_step(local_node, &step))
        }
        AnyRequest::Leave(options) => {
            let confirmation = if options.is_dry_run {
                Confirmation::DryRun
            } else {
                Confirmation::AssumeYes
            };
            reply::<request::Leave>(leave::run(local_node, None, false, confirmation))
        }
        AnyRequest::RemoveDeadNode(name) => {
            reply::<request::RemoveDeadNode>(remove::remove_dead_node(local_node, &name))
        }
        AnyRequest::ForgetNode(notice) => {
            reply::<request::ForgetNode>(forget::forget_departed_node(local_node, notice))
        }
        AnyRequest::DisarmHa(step) => reply::<request::DisarmHa>(ha_fencing::disarm(
            local_node.system,
            step.daemon,
            &step.operation,
        )),
        AnyRequest::ArmHa(operation) => {
            reply::<request::ArmHa>(disarm::arm_this_node(local_node, &operation))
        }
        AnyRequest::FreezeHaResources => {
            reply::<request::FreezeHaResources>(ha_fencing::freeze_resources(local_node.system))
        }
        AnyRequest::IsInSiteMaintenance => reply::<request::IsInSiteMaintenance>(Ok(
            guests::site_maintenance::is_active(local_node.root),
        )),
        AnyRequest::SetSiteMaintenance(is_on) => reply::<request::SetSiteMaintenance>(
            site_maintenance::set_on_this_node(local_node, is_on),
        ),
        AnyRequest::GetHoldings => {
            reply::<request::GetHoldings>(Ok(rebuild::participant::holdings(local_node)))
        }
        AnyRequest::DissolveCluster(founder) => {
            reply::<request::DissolveCluster>(rebuild::participant::dissolve(local_node, &founder))
        }
        AnyRequest::JoinRebuiltCluster(founder) => {
            reply::<request::JoinRebuiltCluster>(rebuild::participant::join(local_node, &founder))
        }
        AnyRequest::ResumeAfterRebuild => {
            reply::<request::ResumeAfterRebuild>(rebuild::participant::resume(local_node))
        }
        AnyRequest::CanReadMount(point) => {
            reply::<request::CanReadMount>(Ok(mounts::can_read(local_node, &point)))
        }
        AnyRequest::IsOnMains => reply::<request::IsOnMains>(Ok(power::is_on_mains(local_node))),
        AnyRequest::StopGuests => reply::<request::StopGuests>(power::stop_guests(local_node)),
        AnyRequest::PowerOff => reply::<request::PowerOff>(power::power_off(local_node)),
        AnyRequest::Converge => reply::<request::Converge>(local_node.converge()),
        AnyRequest::CompareSiteFile(text) => {
            reply::<request::CompareSiteFile>(apply::compare_site_file(local_node, &text))
        }
        AnyRequest::InstallSiteFile(text) => {
            reply::<request::InstallSiteFile>(apply::install_site_file(local_node, &text))
        }
        AnyRequest::InstallSecrets(secrets) => {
            reply::<request::InstallSecrets>(rotate::install_secrets(local_node, &secrets))
        }
        AnyRequest::StopKeepalived => {
            reply::<request::StopKeepalived>(apply::stop_keepalived_unless_master(local_node))
        }
        AnyRequest::RestartWebServices => reply::<request::RestartWebServices>(
            ticket_key::restart_web_services(local_node.system),
        ),
        AnyRequest::CanAuthenticate => {
            reply::<request::CanAuthenticate>(chunkserver_auth::can_authenticate(local_node))
        }
        AnyRequest::GetMooseFsState => {
            reply::<request::GetMooseFsState>(moosefs_upgrade::local_state(local_node))
        }
        AnyRequest::UpgradeMooseFs(step) => {
            reply::<request::UpgradeMooseFs>(moosefs_upgrade::execute_step(local_node, &step))
        }
        AnyRequest::InspectChunks(ids) => {
            reply::<request::InspectChunks>(repair::inspect(local_node, &ids))
        }
        AnyRequest::KeepOriginals(ids) => {
            reply::<request::KeepOriginals>(repair::keep_originals(local_node, &ids))
        }
        AnyRequest::ReadBlocks(source) => {
            reply::<request::ReadBlocks>(repair::read_blocks(local_node.root, &source))
        }
        AnyRequest::StageChunk(recipe) => {
            reply::<request::StageChunk>(repair::stage(local_node, &recipe))
        }
        AnyRequest::ExchangeChunks(exchange) => {
            reply::<request::ExchangeChunks>(repair::exchange(local_node, &exchange))
        }
        AnyRequest::GetVersions => reply::<request::GetVersions>(Ok(upgrade::versions(local_node))),
        AnyRequest::InstallPackage(package) => reply::<request::InstallPackage>(
            upgrade::install_or_roll_back(local_node, package.as_deref()),
        ),
    }
}
