//! Lets a node read from its own chunkserver (docs/dev/design.md).
//!
//! A mount prefers chunkservers only by their labels, so each node has a letter. Two nodes that
//! share one merely read from each other, too.

use cias_state::node::Node;

use super::dialect::Dialect;

const FOUNDER_LABEL: char = 'A';

/// Nodes get consecutive addresses, so that 25 of them and the founder all have different labels.
const OTHER_LABELS: &[u8] = b"BCDEFGHIJKLMNOPQRSTUVWXYZ";

/// The label of this node's chunkserver. A site's own `MooseFS` gets none.
pub(super) fn own_label(dialect: &Dialect, node: &Node) -> Option<char> {
    if !dialect.is_durable {
        return None;
    }
    if node.identity.address == node.site.founder_identity(None).address {
        return Some(FOUNDER_LABEL);
    }
    let [.., host] = node.identity.address.octets();
    Some(OTHER_LABELS[usize::from(host) % OTHER_LABELS.len()].into())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::dialect::{DEBIAN_V4, V4};
    use super::*;

    #[test]
    fn the_first_26_nodes_have_a_label_each() {
        let founder = Node::example(cias_site::testing::example_site());
        let mut labels = BTreeSet::from([own_label(&V4, &founder).unwrap()]);
        for host in 1..=25 {
            let node = founder.clone().named("n", [10, 254, 1, host]);
            labels.extend(own_label(&V4, &node));
        }
        assert_eq!(labels, ('A'..='Z').collect());
        assert_eq!(own_label(&DEBIAN_V4, &founder), None);
    }
}
