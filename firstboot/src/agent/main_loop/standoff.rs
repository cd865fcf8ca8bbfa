//! Tells the administrator what keeps this server from a cluster, and the way out.

use std::time::Duration;

use cias_cluster::last_cluster::MEMBER_OF_FILE;
use cias_election::founder::output::Standoff;
use cias_election::founder::rank::DiscoveryPhase;

use super::Agent;

/// The Master's refusal of a new server whose site differs in the unchangeable `keys`.
pub(super) fn other_site_refusal(keys: &[String]) -> String {
    format!(
        "its site file differs from the cluster's in {}, which cannot change: install it from the cluster's media, or give a second cluster its own secrets",
        keys.join(", ")
    )
}

impl Agent<'_> {
    pub(super) fn report_standoff(&mut self, now: Duration) {
        let phase = self.election.rank().phase;
        if phase != DiscoveryPhase::Member && self.election.leader(now).is_none() {
            // The Master that has refused this server is gone.
            self.status.refused = None;
        }

        let is_refused = phase == DiscoveryPhase::Offered && self.status.refused.is_some();
        let standoff = self
            .election
            .standoff(now)
            .or(is_refused.then_some(Standoff::MasterLost));
        // A node is offered too, from its boot until it has quorum.
        let sentence = standoff
            .filter(|found| *found != Standoff::MasterLost || !self.root.exists(MEMBER_OF_FILE))
            .map(|found| cias_site::escape_invisible(&describe(found)));

        if let Some(text) = &sentence
            && sentence != self.status.standoff
        {
            self.announce(text);
        }
        self.status.standoff = sentence;
    }
}

fn describe(standoff: Standoff) -> String {
    match standoff {
        Standoff::OtherSite(server, keys) => format!(
            "{server} has this site's secrets, but its site file differs in {}, which cannot change, so the two never share a cluster: \
             reinstall the server whose file is wrong, or give a second cluster its own secrets",
            keys.join(", ")
        ),
        Standoff::UnjoinedServer(server) => format!(
            "this server waits for the Master that gave {server} its name: power that cluster on; \
             if it is gone for good, run `cias start-over` on {server}, or power {server} off"
        ),
        Standoff::NodeWithoutMaster(node) => format!(
            "this server waits for the cluster of {node}, which has no Master: power its other nodes on; \
             if that cluster is gone for good, reinstall {node} or power it off"
        ),
        Standoff::MasterLost => "this server has a name but has not joined, and no Master confirms that name: power its cluster on; \
             if that is gone for good, run `cias start-over` here"
            .to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use cias_election::founder::frame::truncate_for_frame;
    use cias_site::changes::unchangeable_values;

    use super::*;

    #[test]
    fn a_refusal_that_names_all_keys_fits_a_frame() {
        let values = unchangeable_values(&cias_site::testing::example_site()).unwrap();
        let keys: Vec<String> = values.iter().map(|(key, _)| (*key).to_owned()).collect();
        let refusal = other_site_refusal(&keys);
        assert_eq!(truncate_for_frame(&refusal), refusal);
    }
}
