//! The guests in `cias status`, each with what would become of it without its node.

use std::time::Duration;

use anyhow::{Context, Result};
use cias_guests::outlook::{self, Fate, GuestOutlook, ObstacleKind, name_guests};
use cias_host::system::Sysroot;
use cias_host::wait::within;
use cias_site::installed;
use cias_status_page::snapshot::{FailoverOutcome, GuestSurvival};
use serde::Serialize;

const READ_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Serialize)]
pub(crate) struct GuestRow {
    id: u32,
    node: String,
    failover: GuestSurvival,
}

pub(super) fn read(root: &Sysroot) -> Result<Vec<GuestRow>> {
    let site = installed::load(root)?;
    let root = root.clone();
    let outlooks = within(READ_TIMEOUT, move || outlook::of_cluster(&root, &site))
        .context("reading the guests in /etc/pve takes too long: `cias doctor` may show why")??;
    let row = |guest: GuestOutlook| GuestRow {
        id: guest.id,
        failover: survival_of(&guest.fate),
        node: guest.node,
    };
    Ok(outlooks.into_iter().map(row).collect())
}

pub(crate) fn survival_of(fate: &Fate) -> GuestSurvival {
    GuestSurvival {
        outcome: match fate {
            Fate::Off => FailoverOutcome::StaysOff,
            Fate::Restarts => FailoverOutcome::Restarts,
            Fate::NeedsRestore(_) => FailoverOutcome::NeedsRestore,
            Fate::Uncertain(_) => FailoverOutcome::MayStayDown,
            Fate::StaysDown(_) => FailoverOutcome::StaysDown,
        },
        cause: fate.obstacle().map(|it| it.cause.clone()),
        remedy: fate.obstacle().map(|it| it.remedy.clone()),
        has_room: match (fate, fate.obstacle().map(|it| it.kind)) {
            (_, Some(ObstacleKind::Memory)) => Some(false),
            (Fate::Restarts | Fate::NeedsRestore(_), _) | (_, Some(ObstacleKind::Unarmed)) => {
                Some(true)
            }
            _ => None,
        },
    }
}

/// One sentence about the guests `ids`, which have the same answer.
fn predict(ids: &[u32], survival: &GuestSurvival) -> String {
    let owner = if ids.len() == 1 { "its" } else { "their" };
    let sentence = format!(
        "{} {} if {owner} node failed",
        name_guests(ids),
        survival.outcome.prediction()
    );
    match (&survival.cause, &survival.remedy) {
        (Some(cause), Some(remedy)) => format!("{sentence}: {cause}; {remedy}"),
        _ => sentence,
    }
}

/// Guests with the same answer share a line.
pub(super) fn lines(guests: &[GuestRow]) -> Vec<String> {
    let mut groups: Vec<(&GuestSurvival, Vec<u32>)> = Vec::new();
    for guest in guests {
        match groups.iter_mut().find(|(it, _)| **it == guest.failover) {
            Some((_, ids)) => ids.push(guest.id),
            None => groups.push((&guest.failover, vec![guest.id])),
        }
    }
    groups
        .iter()
        .map(|(survival, ids)| predict(ids, survival))
        .collect()
}
