//! The entry point of every operation, and the receiving side of [requests](super::request).

use std::time::Duration;

use anyhow::Result;
use serde_json::Value;

use super::member::{LOG, Manner, Member};
use super::request::{self, AnyRequest, Request};
use super::watch::{mounts, power};
use super::{
    adopt, apply, chunkserver_auth, evacuate, forget, leave, rebuild, remove, revert, rotate,
    site_maintenance, ticket_key, upgrade,
};
use crate::cluster::remote;
use crate::host::system::Sysroot;
use crate::host::{command, files};
use crate::master::guests;
use crate::services::backup;
use crate::site::installed;
use crate::state::journal;

const REQUEST_LOCK: &str = "/run/cias/order.lock";

/// Loads this node's site and identity, and runs `operation`. The log names it `command_line`.
pub fn run_operation<T>(
    root: &Sysroot,
    command_line: &str,
    operation: impl FnOnce(&Member) -> Result<T>,
) -> Result<T> {
    command::logged(root, command_line, LOG, |system| {
        operation(&Member {
            system,
            root,
            site: installed::load(root)?,
            place: journal::place(root)?,
            handle_request,
        })
    })
}

/// `cias obey`: answers the request on standard input.
pub fn serve_request(root: &Sysroot) -> Result<()> {
    remote::serve(|request: AnyRequest| {
        run_operation(root, "cias obey", |member| handle_request(member, request))
    })
}

/// Serialises a reply, whose type the compiler checks against the request `R`.
fn reply<R: Request>(value: Result<R::Reply>) -> Result<Value> {
    Ok(serde_json::to_value(value?)?)
}

fn handle_request(member: &Member, request: AnyRequest) -> Result<Value> {
    let _lock = if request.needs_lock() {
        Some(files::lock_in_turn(&member.root.path(REQUEST_LOCK))?)
    } else {
        None
    };

    match request {
        AnyRequest::ReceiveGuest(arrival) => {
            reply::<request::ReceiveGuest>(evacuate::receive(member, &arrival))
        }
        AnyRequest::SendGuest(migration) | AnyRequest::SendGuestWithoutOverwriting(migration) => {
            reply::<request::SendGuest>(evacuate::send(member, &migration))
        }
        AnyRequest::AdoptGuest(adoption) => {
            reply::<request::AdoptGuest>(adopt::receive(member, adoption))
        }
        AnyRequest::KeepGatewayArchive => {
            reply::<request::KeepGatewayArchive>(backup::run(member.root, Duration::from_hours(1)))
        }
        AnyRequest::Revert(step) => reply::<request::Revert>(revert::carry_out(member, &step)),
        AnyRequest::Leave(options) => {
            let confirmation = if options.is_dry_run {
                Manner::DryRun
            } else {
                Manner::Unasked
            };
            reply::<request::Leave>(leave::run(member, None, false, confirmation))
        }
        AnyRequest::RemoveDeadNode(name) => {
            reply::<request::RemoveDeadNode>(remove::dead(member, &name))
        }
        AnyRequest::ForgetNode(notice) => {
            reply::<request::ForgetNode>(forget::departed(member, notice))
        }
        AnyRequest::IsInSiteMaintenance => {
            reply::<request::IsInSiteMaintenance>(Ok(guests::site_maintenance::is_on(member.root)))
        }
        AnyRequest::SetSiteMaintenance(is_on) => {
            reply::<request::SetSiteMaintenance>(site_maintenance::set(member, is_on))
        }
        AnyRequest::GetHoldings => {
            reply::<request::GetHoldings>(Ok(rebuild::part::holdings(member)))
        }
        AnyRequest::DissolveCluster(founder) => {
            reply::<request::DissolveCluster>(rebuild::part::dissolve(member, &founder))
        }
        AnyRequest::JoinRebuiltCluster(founder) => {
            reply::<request::JoinRebuiltCluster>(rebuild::part::join(member, &founder))
        }
        AnyRequest::ResumeAfterRebuild => {
            reply::<request::ResumeAfterRebuild>(rebuild::part::resume(member))
        }
        AnyRequest::CanReadMount(point) => {
            reply::<request::CanReadMount>(Ok(mounts::reads(member, &point)))
        }
        AnyRequest::IsOnMains => reply::<request::IsOnMains>(Ok(power::is_on_mains(member))),
        AnyRequest::StopGuests => reply::<request::StopGuests>(power::stop_guests(member)),
        AnyRequest::PowerOff => reply::<request::PowerOff>(power::off(member)),
        AnyRequest::Converge => reply::<request::Converge>(member.converge()),
        AnyRequest::CompareSiteFile(text) => {
            reply::<request::CompareSiteFile>(apply::compare(member, &text))
        }
        AnyRequest::InstallSiteFile(text) => {
            reply::<request::InstallSiteFile>(apply::install(member, &text))
        }
        AnyRequest::InstallSecrets(secrets) => {
            reply::<request::InstallSecrets>(rotate::rekey(member, &secrets))
        }
        AnyRequest::StopKeepalived => {
            reply::<request::StopKeepalived>(apply::rest_keepalived(member))
        }
        AnyRequest::RestartWebServices => {
            reply::<request::RestartWebServices>(ticket_key::restart_web_services(member.system))
        }
        AnyRequest::CanAuthenticate => {
            reply::<request::CanAuthenticate>(chunkserver_auth::can_authenticate(member))
        }
        AnyRequest::GetVersions => reply::<request::GetVersions>(Ok(upgrade::version(member))),
        AnyRequest::InstallPackage(package) => {
            reply::<request::InstallPackage>(upgrade::install(member, package.as_deref()))
        }
    }
}
