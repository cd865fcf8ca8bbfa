//! The parts of an operation that another node does. Nodes of different versions exchange them, so none may change
//! its form.

use std::time::Duration;

use anyhow::Result;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, to_value};

use super::evacuate::{self, Arrival, Trip};
use super::member::{Manner, Member};
use super::watch::{mounts, power};
use super::{
    adopt, apply, chunkserver_auth, forget, leave, rebuild, remove, revert, rotate,
    site_maintenance, ticket_key, upgrade,
};
use crate::cluster::peers::Peer;
use crate::cluster::remote;
use crate::host::files;
use crate::host::system::Sysroot;
use crate::master::guests;
use crate::services::backup;

/// What a node is to do. Each is explained at the function that does it.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Order {
    Receive(Arrival),
    Send(Trip),
    // The same, but release 0.1.0 refuses it: that would overwrite files on the target.
    SendWithoutOverwriting(Trip),
    IsInSiteMaintenance,
    SiteMaintenance(bool),
    KeepGateway,
    Leave { is_dry_run: bool },
    Remove(String),
    Forget(forget::Farewell),
    Holdings,
    Dissolve(String),
    Join(Peer),
    Resume,
    Converge,
    Reads(String),
    IsOnMains,
    StopGuests,
    PowerOff,
    Compare(String),
    CanAuthenticate,
    RestKeepalived,
    Install(String),
    Rekey(rotate::Keys),
    RestartWebServices,
    Version,
    Upgrade(Option<String>),
    Adopt(adopt::Adoption),
    Revert(revert::Step),
}

impl Order {
    fn limit(&self) -> Duration {
        match self {
            Self::Holdings | Self::Reads(_) | Self::IsOnMains | Self::PowerOff | Self::Version => {
                Duration::from_mins(1)
            }
            Self::IsInSiteMaintenance | Self::SiteMaintenance(_) => Duration::from_mins(2),
            Self::StopGuests | Self::Compare(_) | Self::CanAuthenticate => Duration::from_mins(5),
            // Disks may be copied.
            _ => Duration::from_hours(24 * 30),
        }
    }

    /// Must it wait for the last one, which a command that was killed may have left running?
    fn takes_turns(&self) -> bool {
        matches!(
            self,
            Self::Receive(_)
                | Self::Dissolve(_)
                | Self::Join(_)
                | Self::Install(_)
                | Self::Rekey(_)
                | Self::Upgrade(_)
                | Self::Adopt(_)
                | Self::Revert(_)
        )
    }

    fn carry_out(self, member: &Member) -> Result<Value> {
        let _turn = self
            .takes_turns()
            .then(|| files::lock_in_turn(&member.root.path("/run/cias/order.lock")))
            .transpose()?;
        Ok(match self {
            Self::Receive(arrival) => to_value(evacuate::receive(member, &arrival)?),
            Self::Send(trip) | Self::SendWithoutOverwriting(trip) => {
                to_value(evacuate::send(member, &trip)?)
            }
            Self::IsInSiteMaintenance => to_value(guests::site_maintenance::is_on(member.root)),
            Self::SiteMaintenance(is_on) => to_value(site_maintenance::set(member, is_on)?),
            Self::KeepGateway => to_value(backup::run(member.root, Duration::from_hours(1))?),
            Self::Leave { is_dry_run } => to_value(leave::run(
                member,
                None,
                false,
                if is_dry_run {
                    Manner::DryRun
                } else {
                    Manner::Unasked
                },
            )?),
            Self::Remove(name) => to_value(remove::dead(member, &name)?),
            Self::Forget(farewell) => to_value(forget::departed(member, farewell)?),
            Self::Holdings => to_value(rebuild::part::holdings(member)),
            Self::Dissolve(founder) => to_value(rebuild::part::dissolve(member, &founder)?),
            Self::Join(founder) => to_value(rebuild::part::join(member, &founder)?),
            Self::Resume => to_value(rebuild::part::resume(member)?),
            Self::Converge => to_value(member.converge()?),
            Self::Reads(point) => to_value(mounts::reads(member, &point)),
            Self::IsOnMains => to_value(power::is_on_mains(member)),
            Self::StopGuests => to_value(power::stop_guests(member)?),
            Self::PowerOff => to_value(power::off(member)?),
            Self::CanAuthenticate => to_value(chunkserver_auth::can_authenticate(member)?),
            Self::Compare(text) => to_value(apply::compare(member, &text)?),
            Self::RestKeepalived => to_value(apply::rest_keepalived(member)?),
            Self::Install(text) => to_value(apply::install(member, &text)?),
            Self::Rekey(keys) => to_value(rotate::rekey(member, &keys)?),
            Self::RestartWebServices => to_value(ticket_key::restart_web_services(member.system)?),
            Self::Version => to_value(upgrade::version(member)),
            Self::Upgrade(package) => to_value(upgrade::install(member, package.as_deref())?),
            Self::Adopt(adoption) => to_value(adopt::receive(member, adoption)?),
            Self::Revert(step) => to_value(revert::carry_out(member, &step)?),
        }?)
    }
}

impl Member<'_> {
    /// Has a member carry an order out, which may be this one.
    pub(super) fn order<T: DeserializeOwned>(&self, peer: &Peer, order: Order) -> Result<T> {
        if peer.name == self.place.name {
            return Ok(serde_json::from_value(order.carry_out(self)?)?);
        }
        remote::call(self.system, peer, "obey", &order, order.limit())
    }
}

/// `cias obey`: carries out the order on standard input.
pub fn obey(root: &Sysroot) -> Result<()> {
    remote::serve(|order: Order| Member::run(root, "cias obey", |member| order.carry_out(member)))
}
