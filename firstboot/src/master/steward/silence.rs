//! What a node's silence means for its guests. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::cluster::members::Members;
use crate::master::guard::view::{Certainty, View};
use crate::master::guests::life::WAIT;

/// What the guard cannot know of the other nodes. All times are those of `clock::monotonic`.
#[derive(Debug, Default)]
pub(super) struct Silence {
    /// When each was last online in Proxmox VE.
    online: BTreeMap<String, Duration>,
    /// When a person said that it is off.
    declared: BTreeMap<String, Duration>,
}

/// A node that is offline, and that this Master has not heard for [`WAIT`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Gone {
    /// When it was last heard.
    pub heard: Duration,
    /// The guests that ran there then; nothing if this node has booted since.
    pub ran: Option<BTreeSet<u32>>,
    /// Its guard or its watchdog has stopped them.
    pub is_guarded: bool,
    /// When a person said that it is off.
    pub declared: Option<Duration>,
}

impl Gone {
    pub fn certainty(&self) -> Certainty {
        match self.declared {
            Some(_) => Certainty::Declared,
            None if self.is_guarded || self.ran.as_ref().is_some_and(BTreeSet::is_empty) => {
                Certainty::Guarded
            }
            None => Certainty::Unsure,
        }
    }
}

impl Silence {
    /// Notes who is online.
    pub fn see(&mut self, members: &Members, now: Duration) {
        self.online.extend(
            members.nodes.keys().filter(|name| members.is_online(name)).map(|name| (name.clone(), now)),
        );
    }

    /// A person says that this node is off. That holds until it shows itself again.
    pub fn declare(&mut self, name: &str, now: Duration) {
        self.declared.insert(name.to_owned(), now);
    }

    /// The nodes that are gone, by their names. A new Master waits anew: the last one may have heard them later.
    pub fn gone(&self, view: &View, members: &Members) -> BTreeMap<String, Gone> {
        let offline =
            members.nodes.keys().filter(|name| !members.is_online(name) && **name != view.card.name);
        offline
            .filter_map(|name| {
                let peer =
                    view.peers.values().filter(|peer| peer.card.name == *name).max_by_key(|peer| peer.heard);
                let pulse = peer.and_then(|peer| peer.pulse.as_ref());
                let heard = peer.map(|peer| peer.heard).max(pulse.map(|(at, _)| *at)).unwrap_or_default();
                let online = self.online.get(name).copied().unwrap_or_default();
                // One that was online long after its last pulse has run without a guard.
                let is_guarded = pulse.is_some_and(|(at, pulse)| pulse.is_guarded && online < *at + WAIT);
                let declared = self.declared.get(name).copied().filter(|at| *at > heard.max(online));
                let gone =
                    Gone { heard, ran: pulse.map(|(_, pulse)| pulse.guests.clone()), is_guarded, declared };
                (view.at >= heard.max(view.leads?) + WAIT).then(|| (name.clone(), gone))
            })
            .collect()
    }
}

/// May the Master have `/etc/pve` go on without the offline nodes? Not if those could have a quorum themselves.
pub(super) fn may_lower_quorum(members: &Members, gone: &BTreeMap<String, Gone>) -> bool {
    let offline = members.nodes.keys().filter(|name| !members.is_online(name)).count();
    let unsure = gone.values().filter(|gone| gone.declared.is_none()).count();
    offline > 0 && offline == gone.len() && unsure * 2 <= members.nodes.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::election::MachineId;
    use crate::master::guard::seat::Peer;
    use crate::master::guard::state::Phase;
    use crate::master::guard::view::tests::alone;
    use crate::master::guard::wire::Card;
    use crate::master::guests::life::Pulse;

    const AT: fn(u64) -> Duration = Duration::from_secs;

    fn members(others: &[(&str, u8)]) -> Members {
        serde_json::from_str(&crate::tree::cluster::members("a", 1, &[&[("a", 1)], others].concat())).unwrap()
    }

    /// The view at 200 s of a node that last `heard` the node b.
    fn view(leads: Option<u64>, heard: u64, is_guarded: bool) -> View {
        let card = |name: &str| Card { name: name.to_owned(), ..Card::default() };
        let pulse = Some((AT(heard), Pulse { is_guarded, ..Pulse::default() }));
        View {
            at: AT(200),
            peers: [(MachineId([1; 16]), Peer { card: card("b"), heard: AT(heard), pulse })].into(),
            leads: leads.map(AT),
            ..alone(Phase::Master)
        }
    }

    #[test]
    fn guests_are_taken_only_from_a_node_that_is_known_to_have_stopped_them() {
        for (what, view, online, declared, wanted) in [
            ("silent for 45 s", view(Some(0), 155, true), 177, 0, Some(true)),
            ("for 44 s", view(Some(0), 156, true), 177, 190, None),
            ("a new Master", view(Some(156), 100, true), 100, 0, None),
            ("no Master", view(None, 100, true), 100, 0, None),
            ("still online", view(Some(0), 100, true), 200, 0, None),
            ("it ran without a guard", view(Some(0), 100, true), 190, 0, Some(false)),
            ("no watchdog", view(Some(0), 100, false), 100, 0, Some(false)),
            ("a person's word", view(Some(0), 100, false), 100, 150, Some(true)),
            ("it was back since", view(Some(0), 100, false), 160, 150, Some(false)),
        ] {
            let mut silence = Silence::default();
            silence.see(&members(&[("b", 1)]), AT(online));
            silence.declare("b", AT(declared));
            let gone = silence.gone(&view, &members(&[("b", u8::from(online == 200))]));
            assert_eq!(
                gone.get("b").map(|gone| gone.is_guarded || gone.declared.is_some()),
                wanted,
                "{what}"
            );
        }
    }

    #[test]
    fn the_quorum_is_not_lowered_against_nodes_that_may_have_one() {
        let (two, three) = (members(&[("b", 0)]), members(&[("b", 0), ("c", 0)]));
        for (members, heard, declared, wanted) in
            [(&two, 100, 0, true), (&two, 199, 0, false), (&three, 100, 0, false), (&three, 100, 150, true)]
        {
            let mut silence = Silence::default();
            silence.declare("c", AT(declared));
            assert_eq!(
                may_lower_quorum(members, &silence.gone(&view(Some(0), heard, true), members)),
                wanted,
                "{members:?}"
            );
        }
    }
}
