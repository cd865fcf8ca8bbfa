//! Decides from the results of probing which NICs belong in the LAN's bond. No I/O.

use cias_cluster::bond::nic_record::NicState;
use cias_cluster::bond::probe::Reception;

/// What is known about a NIC that is in the bond, or may join it.
#[derive(Clone, Debug)]
pub struct NicView {
    pub name: String,
    pub state: NicState,
    pub has_link: bool,
    /// Nothing has changed for longer than spanning tree blocks a port, so silence counts.
    pub has_waited: bool,
    pub received: Reception,
}

#[derive(Debug, PartialEq, Eq)]
pub enum BondAction<'n> {
    /// Moves the bond's traffic to this NIC.
    Activate(&'n str),
    SetState(&'n str, NicState),
}

/// What to do now. Until the server `has_identity`, no NIC leaves the bond: the LAN's switch may
/// still be off, and a server without an address disturbs no other network.
pub fn decide(nics: &[NicView], has_identity: bool) -> Vec<BondAction<'_>> {
    if nics.iter().any(|nic| nic.state == NicState::Lan) {
        follow_known_lan(nics)
    } else {
        find_lan(nics, has_identity)
    }
}

fn find_lan(nics: &[NicView], has_identity: bool) -> Vec<BondAction<'_>> {
    if nics.iter().all(|nic| nic.received.is_with_active) {
        return compare_with_active(nics);
    }

    // Between equal signs a node stays where it is, and new servers all take their first NIC.
    let best = nics
        .iter()
        .filter(|nic| nic.has_link && nic.state == NicState::Unproven)
        .rev()
        .max_by_key(|nic| {
            (
                nic.received.signs,
                has_identity && nic.received.is_with_active,
            )
        });
    let Some(best) = best else {
        return rescue(nics);
    };
    if !best.received.is_with_active {
        return vec![BondAction::Activate(&best.name)];
    }

    let is_sure = best.received.signs.any() || nics.iter().all(|nic| nic.has_waited);
    if has_identity && best.has_waited && is_sure {
        compare_with_active(nics)
    } else {
        Vec::new()
    }
}

fn follow_known_lan(nics: &[NicView]) -> Vec<BondAction<'_>> {
    let best = nics
        .iter()
        .filter(|nic| nic.has_link && nic.state == NicState::Lan)
        .max_by_key(|nic| nic.received.is_with_active);
    match best {
        Some(nic) if nic.received.is_with_active => compare_with_active(nics),
        Some(nic) => vec![BondAction::Activate(&nic.name)],
        None => rescue(nics),
    }
}

/// The active NIC is on the LAN, so the others are if they receive its broadcasts.
fn compare_with_active(nics: &[NicView]) -> Vec<BondAction<'_>> {
    let mut actions = Vec::new();
    for nic in nics {
        let state = match nic.state {
            NicState::Lan => continue,
            _ if nic.received.is_with_active => NicState::Lan,
            NicState::Unproven | NicState::NoLink if nic.has_waited && nic.has_link => {
                NicState::OtherNetwork
            }
            NicState::Unproven if nic.has_waited => NicState::NoLink,
            _ => continue,
        };
        actions.push(BondAction::SetState(&nic.name, state));
    }
    actions
}

/// No NIC of the LAN has a link, so the cable may have moved. A NIC of another network must hear a
/// node: the LAN's switch may just be restarting, and a router may answer on both networks.
fn rescue(nics: &[NicView]) -> Vec<BondAction<'_>> {
    let best = nics
        .iter()
        .filter(|nic| {
            nic.has_link
                && (nic.state != NicState::OtherNetwork || nic.received.signs.node)
                && nic.received.signs.any()
        })
        .max_by_key(|nic| nic.received.signs);
    Vec::from_iter(best.map(|nic| BondAction::SetState(&nic.name, NicState::Lan)))
}

#[cfg(test)]
mod tests {
    use cias_cluster::bond::probe::LanSigns;

    use super::*;

    /// Decides for NICs that are described by words, and named by their position.
    fn actions(nics: &str, has_identity: bool) -> String {
        let view = |(index, words): (usize, &str)| NicView {
            name: index.to_string(),
            state: match words.split(' ').next() {
                Some("lan") => NicState::Lan,
                Some("spare") => NicState::NoLink,
                Some("other") => NicState::OtherNetwork,
                _ => NicState::Unproven,
            },
            has_link: !words.contains("unplugged"),
            has_waited: !words.contains("early"),
            received: Reception {
                is_with_active: words.contains("active"),
                signs: LanSigns {
                    node: words.contains("node"),
                    gateway: words.contains("gateway"),
                    upstream_router: words.contains("upstream"),
                },
            },
        };
        let nics: Vec<NicView> = nics.split(", ").enumerate().map(view).collect();
        let describe = |action: &BondAction| match action {
            BondAction::Activate(name) => format!("activate {name}"),
            BondAction::SetState(name, state) => format!("{name} {state:?}"),
        };
        let actions: Vec<String> = decide(&nics, has_identity).iter().map(describe).collect();
        actions.join(", ")
    }

    #[test]
    fn a_new_server_moves_to_the_surest_sign_and_keeps_all_its_nics() {
        for (nics, wanted) in [
            ("active early, active early", "0 Lan, 1 Lan"),
            ("active, upstream early", "activate 1"),
            ("active upstream, gateway", "activate 1"),
            ("active gateway, node", "activate 1"),
            ("silent, active", "activate 0"),
            ("active gateway, silent, unplugged", ""),
            ("unplugged, unplugged", ""),
        ] {
            assert_eq!(actions(nics, false), wanted, "{nics}");
        }
    }

    #[test]
    fn a_node_leaves_a_nic_out_only_after_spanning_tree_has_had_its_time() {
        for (nics, wanted) in [
            ("active gateway early, silent early", ""),
            ("active gateway, silent early", "0 Lan"),
            ("active, silent early", ""),
            (
                "silent, active, unplugged",
                "0 OtherNetwork, 1 Lan, 2 NoLink",
            ),
            ("active gateway, gateway", "0 Lan, 1 OtherNetwork"),
            ("lan, active gateway", "activate 0"),
            ("lan active, lan, lan unplugged, other unplugged", ""),
        ] {
            assert_eq!(actions(nics, true), wanted, "{nics}");
        }
    }

    #[test]
    fn a_nic_joins_later_only_if_it_is_on_the_lan() {
        for (nics, wanted) in [
            (
                "lan active, spare active early, other active",
                "1 Lan, 2 Lan",
            ),
            ("lan active, spare gateway early", ""),
            ("lan active, spare gateway", "1 OtherNetwork"),
            ("lan unplugged, spare gateway, spare node", "2 Lan"),
            ("lan unplugged, other node", "1 Lan"),
            ("lan unplugged, spare, other gateway", ""),
        ] {
            assert_eq!(actions(nics, true), wanted, "{nics}");
        }
    }
}
