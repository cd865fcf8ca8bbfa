use super::*;

const OLD: StorageKey = StorageKey([1; 32]);
const NEW: StorageKey = StorageKey([2; 32]);

/// A node whose key file and report may each lag behind.
struct SimulatedNode {
    key_file: KeyFile,
    wants_proof: bool,
    ability: ProofAbility,
    facts: NodeFacts,
}

struct SimulatedCluster {
    round: KeyFile,
    newest_key: StorageKey,
    nodes: Vec<SimulatedNode>,
}

impl SimulatedCluster {
    fn new(key: Option<StorageKey>, abilities: &[ProofAbility]) -> Self {
        let mut cluster = Self {
            round: final_round(key),
            newest_key: OLD,
            nodes: Vec::new(),
        };
        for &ability in abilities {
            cluster.join(ability);
        }
        cluster
    }

    fn join(&mut self, ability: ProofAbility) {
        self.nodes.push(SimulatedNode {
            key_file: self.round.clone(),
            wants_proof: true,
            ability,
            facts: NodeFacts {
                name: self.nodes.len().to_string(),
                is_online: true,
                report: None,
            },
        });
    }

    /// The agent may lose its power between the two writes.
    fn follow(&mut self, index: usize, reports: bool) {
        let node = &mut self.nodes[index];
        if !node.facts.is_online {
            return;
        }
        node.key_file = self.round.clone();
        if reports {
            node.facts.report = Some(KeyReport {
                round: fingerprint(&node.key_file),
                wants_proof: node.wants_proof,
                ability: node.ability,
            });
        }
    }

    fn advance(&mut self) -> Decision {
        let facts: Vec<_> = self.nodes.iter().map(|node| node.facts.clone()).collect();
        let decision = decide(&self.round, self.newest_key, &facts);
        if let Decision::Begin(next) = &decision {
            // The file's format has a limit of keys.
            self.round = KeyFile::parse(&next.render()).unwrap();
        }
        decision
    }

    /// Returns how many rounds have begun, and the decision that ended them.
    fn settle(&mut self) -> (usize, Decision) {
        for rounds in 0..5 {
            for index in 0..self.nodes.len() {
                self.follow(index, true);
                self.assert_all_connect();
            }
            match self.advance() {
                Decision::Begin(_) => {}
                last => return (rounds, last),
            }
        }
        panic!("the rounds do not end");
    }

    /// Nodes that are off count too, because a site may boot without quorum.
    fn assert_all_connect(&self) {
        for client in &self.nodes {
            // A program that cannot prove ignores the key file.
            let sent_by = |needed| client.key_file.send.filter(|_| client.ability >= needed);
            for sent in [ProofAbility::Daemons, ProofAbility::Everything].map(sent_by) {
                for server in &self.nodes {
                    let is_admitted = if server.ability >= ProofAbility::Daemons {
                        accepts(&server.key_file, sent)
                    } else {
                        sent.is_none()
                    };
                    let names = (&client.facts.name, &server.facts.name);
                    assert!(is_admitted, "{names:?} in {:?}", self.round);
                }
            }
        }
    }
}

fn waits_for(node: &str, obstacle: KeyObstacle) -> Decision {
    Decision::Wait(vec![(node.to_owned(), obstacle)])
}

#[test]
fn any_two_nodes_can_always_connect_and_the_newest_key_is_required_in_the_end() {
    use ProofAbility::{Daemons, Everything, Nothing, Package};

    let mut rounds = 0;
    for seed in 0..300 {
        let mut random = fastrand::Rng::with_seed(seed);
        let count = random.usize(1..5);
        let mut cluster = if random.bool() {
            SimulatedCluster::new(Some(OLD), &vec![Everything; count])
        } else {
            SimulatedCluster::new(None, &vec![Nothing; count])
        };

        for _ in 0..400 {
            let index = random.usize(..cluster.nodes.len());
            let node = &mut cluster.nodes[index];
            match random.u8(..40) {
                0 => node.facts.is_online = false,
                1..=4 => node.facts.is_online = true,
                5 => node.wants_proof = false,
                6..=9 => node.wants_proof = true,
                10..=14 => {
                    let mut better = [Package, Daemons].into_iter();
                    node.ability = better.find(|it| *it > node.ability).unwrap_or(Everything);
                }
                15 => cluster.newest_key = StorageKey([random.u8(..); 32]),
                16 if cluster.nodes.len() < 5 => cluster.join(Everything),
                17 if cluster.nodes.len() > 1 => drop(cluster.nodes.remove(index)),
                18..=30 => cluster.follow(index, random.u8(..4) > 0),
                _ => rounds += usize::from(matches!(cluster.advance(), Decision::Begin(_))),
            }
            cluster.assert_all_connect();
        }

        for node in &mut cluster.nodes {
            (node.facts.is_online, node.wants_proof, node.ability) = (true, true, Everything);
        }
        assert_eq!(cluster.settle().1, Decision::Done, "seed {seed}");
        assert_eq!(cluster.round, final_round(Some(cluster.newest_key)));
    }
    assert!(rounds > 1000, "only {rounds} rounds were tried");
}

#[test]
fn an_upgrade_waits_for_the_packages_then_the_daemons_and_then_the_mount() {
    let mut cluster = SimulatedCluster::new(None, &[ProofAbility::Everything; 2]);
    for (ability, rounds, obstacle) in [
        (ProofAbility::Nothing, 0, KeyObstacle::OldPackages),
        (ProofAbility::Package, 1, KeyObstacle::OldDaemons),
        (ProofAbility::Daemons, 1, KeyObstacle::OldMount),
    ] {
        cluster.nodes[1].ability = ability;
        assert_eq!(cluster.settle(), (rounds, waits_for("1", obstacle)));
    }

    cluster.newest_key = NEW;
    assert_eq!(cluster.settle(), (3, waits_for("1", KeyObstacle::OldMount)));
    assert_eq!(cluster.round.accept, [NEW]);

    cluster.nodes[1].ability = ProofAbility::Everything;
    assert_eq!(cluster.settle(), (1, Decision::Done));
    assert_eq!(cluster.round, final_round(Some(NEW)));
}

#[test]
fn a_new_key_waits_for_a_node_that_is_off_and_never_admits_the_stock_protocol() {
    let mut cluster = SimulatedCluster::new(Some(OLD), &[ProofAbility::Everything; 3]);
    assert_eq!(cluster.settle(), (0, Decision::Done));
    cluster.nodes[2].facts.is_online = false;

    cluster.newest_key = NEW;
    let stuck = waits_for("2", KeyObstacle::Unreachable);
    assert_eq!(cluster.settle(), (1, stuck));
    assert!(!cluster.round.admits_any_stock_peer);

    cluster.nodes.pop();
    assert_eq!(cluster.settle(), (2, Decision::Done));
    assert_eq!(cluster.round, final_round(Some(NEW)));
}

#[test]
fn one_node_turns_the_proof_off_in_three_rounds_and_is_named_if_it_dies_then() {
    let mut cluster = SimulatedCluster::new(Some(OLD), &[ProofAbility::Everything; 2]);
    cluster.nodes[0].wants_proof = false;
    assert_eq!(cluster.settle(), (3, Decision::Done));
    assert_eq!(cluster.round, final_round(None));

    cluster.nodes[0].facts.is_online = false;
    assert_eq!(cluster.advance(), waits_for("0", KeyObstacle::Unreachable));
}

#[test]
fn a_node_that_cannot_prove_is_admitted_only_while_all_nodes_are_online() {
    let mut cluster = SimulatedCluster::new(Some(OLD), &[ProofAbility::Everything; 2]);
    cluster.settle();
    cluster.join(ProofAbility::Nothing);
    cluster.follow(2, true);

    cluster.nodes[0].facts.is_online = false;
    assert_eq!(cluster.advance(), waits_for("0", KeyObstacle::Unreachable));

    cluster.nodes[0].facts.is_online = true;
    while matches!(cluster.advance(), Decision::Begin(_)) {
        (0..3).for_each(|index| cluster.follow(index, true));
    }
    assert_eq!(cluster.round, final_round(None));
    cluster.assert_all_connect();
}
