//! What a site's cluster does unasked that can cost uptime, data or settings. Pure.

use std::fmt::Write;

use cias_site::networks::Traffic;
use cias_site::{RestoreTime, Site};
use serde::Serialize;

use crate::source::family::NodeFencer;

#[derive(Debug, Serialize)]
pub(crate) struct AutomaticAction {
    /// A name for programs, which does not change.
    action: &'static str,
    enabled: bool,
    /// What the cluster does and when, or that it never does.
    description: String,
    /// The site keys that decide it.
    keys: &'static [&'static str],
}

impl AutomaticAction {
    /// `when` completes the phrase `does`, and is `None` if the cluster never does that.
    fn new(
        action: &'static str,
        does: &str,
        when: Option<String>,
        keys: &'static [&'static str],
    ) -> Self {
        let enabled = when.is_some();
        let description = match when {
            Some(when) => format!("{does} {when}"),
            None => format!("never {does}"),
        };
        Self {
            action,
            enabled,
            description,
            keys,
        }
    }
}

/// Each action, enabled or not. Most of them need a Master that the nodes elect.
pub(crate) fn actions(
    site: &Site,
    fencer: NodeFencer,
    elects_master: bool,
) -> Vec<AutomaticAction> {
    let cluster = PlannedCluster {
        site,
        fencer,
        elects_master,
    };
    let mut actions = vec![
        cluster.removal(),
        cluster.power_off(),
        cluster.takeover(),
        cluster.reset(),
        cluster.restore(),
    ];
    if fencer == NodeFencer::Elector {
        actions.push(cluster.freeze());
    }
    if site.gateway.is_some() {
        actions.push(cluster.gateway_restore());
    }
    actions
}

/// The actions as lines of the plan.
pub(crate) fn to_text(actions: &[AutomaticAction]) -> String {
    let mut text = String::new();
    for action in actions {
        let keys = match action.keys {
            [] => String::new(),
            keys => format!(" ({})", keys.join(", ")),
        };
        // Writing to a string cannot fail.
        let _ = writeln!(text, "by itself {}{keys}", action.description);
    }
    text
}

struct PlannedCluster<'s> {
    site: &'s Site,
    fencer: NodeFencer,
    elects_master: bool,
}

impl PlannedCluster<'_> {
    fn takes_guests_over(&self) -> bool {
        let is_fenced = match self.fencer {
            NodeFencer::Elector => self.elects_master && self.site.master.wants_watchdog(),
            NodeFencer::HaManager => true,
        };
        is_fenced && self.site.guests.restarts_elsewhere()
    }

    fn takeover_keys(&self) -> &'static [&'static str] {
        match self.fencer {
            NodeFencer::Elector => &["guests.takeover", "master.watchdog"],
            NodeFencer::HaManager => &["guests.takeover"],
        }
    }

    fn removal(&self) -> AutomaticAction {
        let minutes = self.site.watch.minutes;
        let when = (self.elects_master && minutes > 0)
            .then(|| format!("that is unreachable for {minutes} min"));
        AutomaticAction::new("remove-node", "removes a node", when, &["watch.minutes"])
    }

    fn power_off(&self) -> AutomaticAction {
        let minutes = self.site.power.minutes;
        let condition = if self.site.power.ups_only {
            "only if a UPS reports it"
        } else {
            "without a UPS, a dead switch or router can look like a cut"
        };
        let when = (minutes > 0)
            .then(|| format!("{minutes} min into a power cut, or on a low battery; {condition}"));
        let keys = &["power.minutes", "power.ups_only"];
        AutomaticAction::new("power-off", "powers off", when, keys)
    }

    fn takeover(&self) -> AutomaticAction {
        let when = self.takes_guests_over().then(|| match self.fencer {
            NodeFencer::Elector => format!(
                "after {} s, if they are VMs on shared storage",
                self.site.guests.takeover_delay().as_secs()
            ),
            NodeFencer::HaManager => "after 2 to 3 min, if they are HA guests".to_owned(),
        });
        let does = "restarts the guests of an unreachable node";
        AutomaticAction::new("restart-guests", does, when, self.takeover_keys())
    }

    fn reset(&self) -> AutomaticAction {
        let has_second_link = self
            .site
            .subnets_carrying(Traffic::Corosync)
            .next()
            .is_some();
        let when = match (self.fencer, self.takes_guests_over()) {
            (NodeFencer::HaManager, true) if has_second_link => {
                Some("with HA guests after 1 min without quorum, as when all its links are down")
            }
            (NodeFencer::HaManager, true) => {
                Some("with HA guests after 1 min without quorum, as when the switch restarts")
            }
            (NodeFencer::Elector, true) => {
                Some("whose election daemon is dead, or whose VMs were restarted elsewhere")
            }
            (NodeFencer::Elector, false)
                if self.elects_master && self.site.master.wants_watchdog() =>
            {
                Some("whose election daemon is dead")
            }
            (_, false) => None,
        };
        let when = when.map(str::to_owned);
        AutomaticAction::new("reset-node", "resets a node", when, self.takeover_keys())
    }

    /// ha-manager has no such step: it resets the node instead.
    fn freeze(&self) -> AutomaticAction {
        let when = (self.elects_master && self.site.guests.restarts_elsewhere())
            .then(|| "on a node that is cut off, if they could start elsewhere".to_owned());
        AutomaticAction::new("freeze-guests", "freezes VMs", when, &["guests.takeover"])
    }

    fn restore(&self) -> AutomaticAction {
        let is_possible = self.fencer == NodeFencer::Elector && self.takes_guests_over();
        let delay = self.site.local_restore_delay().filter(|_| is_possible);
        let when = delay.map(|delay| {
            let minutes = delay.as_secs() / 60;
            format!("once their node is unreachable for {minutes} min")
        });

        let keys: &[&str] = match (self.fencer, self.site.guests.restore_minutes) {
            (NodeFencer::HaManager, _) => &[],
            _ if !is_possible => self.takeover_keys(),
            (_, RestoreTime::Auto) => &["guests.restore_minutes", "watch.minutes"],
            _ => &["guests.restore_minutes"],
        };
        let does = "restores local VMs from their last backup";
        AutomaticAction::new("restore-guests", does, when, keys)
    }

    /// Only a site with MooseFS backs the gateway VM up by itself.
    fn gateway_restore(&self) -> AutomaticAction {
        let when = (self.elects_master && self.takes_guests_over())
            .then(|| "once its node is fenced, if there is a backup".to_owned());
        let does = "restores the gateway VM";
        AutomaticAction::new("restore-gateway", does, when, self.takeover_keys())
    }
}
