//! Whether the site's QDevice gives its vote. Without it, the loss of one of two nodes ends the
//! quorum, and HA resets the other.

use anyhow::{Context, Result};
use cias_cluster::qdevice::{QDEVICE_FAILURE_FILE, QdeviceState, is_watched};
use cias_host::system::System;
use cias_platform::cluster::members::Members;
use cias_platform::cluster::qdevice;
use cias_status_page::promises::Problem;

use super::{Outcome, ProbedNode, pending, warning};

pub(super) const QDEVICE_PROBE: &str = "qdevice";

pub(super) fn check(system: &System, node: &ProbedNode) -> Result<Outcome> {
    let root = &system.root;
    if !is_watched(root, &node.site) {
        return Ok(None);
    }
    if let Some(failure) = root.read_trimmed(QDEVICE_FAILURE_FILE) {
        let message = format!("the QDevice is not as the site file says: {failure}");
        return Ok(Some(vec![
            warning(QDEVICE_PROBE, message).with_command("cias watch qdevice"),
        ]));
    }

    let problem = match QdeviceState::read(root, &node.site)? {
        QdeviceState::Unneeded => return Ok(None),
        QdeviceState::Missing(_) | QdeviceState::Outdated(_) => Some(pending(
            QDEVICE_PROBE,
            "the QDevice is set up or removed once all nodes are online and in service",
        )),
        QdeviceState::SetUpByHand(host) if host.parse().ok() != node.site.network.qdevice => {
            Some(warning(
                QDEVICE_PROBE,
                format!(
                    "the QDevice on {host} was set up by hand, and is not the site's: change network.qdevice, or run `pvecm qdevice remove`"
                ),
            ))
        }
        QdeviceState::Configured(_) | QdeviceState::SetUpByHand(_) => missing_vote(system)?,
    };
    Ok(Some(Vec::from_iter(problem)))
}

fn missing_vote(system: &System) -> Result<Option<Problem>> {
    let members = Members::read(&system.root)?.context("pmxcfs does not run")?;
    let supported = qdevice::supported_nodes(system.runner)?;
    let mut nodes = members.online_nodes();
    nodes.retain(|name| !supported.contains(name));
    if nodes.is_empty() {
        return Ok(None);
    }

    let message = format!(
        "the QDevice gives no vote to {}, so the loss of a node can end the quorum: check corosync-qdevice there, and corosync-qnetd on its host",
        nodes.join(", ")
    );
    Ok(Some(
        warning(QDEVICE_PROBE, message).with_command("pvecm status"),
    ))
}

#[cfg(test)]
mod tests {
    use cias_host::testing::{Tree, cluster};
    use cias_platform::cluster::testing::corosync_conf;
    use cias_platform::programs::Pve9Fake;
    use cias_platform::testing::mark_as_pve9;
    use cias_site::testing::example_with;

    use super::super::example_node;
    use super::*;

    #[test]
    fn a_node_without_the_qdevices_vote_is_named() {
        let tree = Tree::from_text("");
        mark_as_pve9(&tree.root());
        cluster::join(tree.path(), "a", 1, &[("a", 1), ("b", 1)]);
        let device = "quorum {\n device {\n net {\n host: 192.0.2.7\n }\n }\n}\n";
        cluster::put(
            &tree.path().join("etc/pve/corosync.conf"),
            corosync_conf(&["a", "b"]) + device,
        );
        let problems = |site: &str, flags: &str| {
            let mut node = example_node();
            node.node.site = example_with(site).into();
            let status = format!("Membership information\n1 1 A,V,NMW a (local)\n2 1 {flags} b\n");
            let fake = Pve9Fake::default().prints("corosync-quorumtool -s", &status);
            check(&fake.on(tree.root()), &node).unwrap()
        };

        let site = "[network]\nqdevice = '192.0.2.7'\n";
        assert!(problems("", "NR").is_none());
        assert_eq!(problems(site, "A,V,NMW").unwrap(), []);
        assert!(
            problems(site, "A,NV,NMW").unwrap()[0]
                .message
                .contains("no vote to b,")
        );
        assert!(
            problems(&site.replace('7', "8"), "A,V,NMW").unwrap()[0]
                .message
                .contains("by hand")
        );
    }
}
