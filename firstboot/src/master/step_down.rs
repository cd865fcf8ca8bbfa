//! A founder that has stopped for another one gives up what both would have: keepalived, the enrolment
//! service, the founder's address and the metadata server. Clients must reach the other founder.

use anyhow::Result;

use super::bring_up::Ended;
use super::services::{self, Occasion};
use crate::host::port::{self, Own};
use crate::host::runner::Command;
use crate::host::system::System;
use crate::state::journal::{self, Role};

/// Gives all of it up until the next boot. What is already gone is left alone.
pub fn withdraw(system: &System) -> Ended {
    let ended = services::end(system, Occasion::GivingWay);
    ended.map_or_else(
        |error| Ended::Failed(format!("{error:#}")),
        |()| Ended::Withdrawn,
    )
}

/// Takes the founder's own address away from a founder.
pub(super) fn release_address(system: &System) -> Result<()> {
    release(system, &port::addresses())
}

fn release(system: &System, owned: &[Own]) -> Result<()> {
    let state = journal::read(&system.root)?.unwrap_or_default();
    let (Some(Role::Founder), Some(place)) = (state.role, state.place) else {
        return Ok(());
    };
    for own in owned.iter().filter(|own| own.address == place.address) {
        let address = format!("{}/{}", own.address, own.prefix);
        system
            .runner
            .run(&Command::new("ip").args(["addr", "del", &address, "dev", &own.port]))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::runner::fake::Fake;
    use crate::master::services::tests::with_metadata_server;
    use crate::tree::Tree;

    #[test]
    fn a_founder_gives_up_its_address_and_a_node_keeps_its_own() {
        let own = |port: &str, address: [u8; 4]| Own {
            port: port.into(),
            address: address.into(),
            prefix: 8,
        };
        let owned = [own("lo", [127, 0, 0, 1]), own("vmbr0", [10, 254, 0, 1])];
        let deleted = vec!["ip addr del 10.254.0.1/8 dev vmbr0"];
        for (role, address, wanted) in [
            ("founder", "10.254.0.1", deleted),
            ("founder", "10.254.0.2", vec![]),
            ("node", "10.254.0.1", vec![]),
        ] {
            let journal = format!(
                r#"{{"schema": 1, "role": "{role}", "place": {{"address": "{address}", "name": "n", "fqdn": "n.x"}}, "stages": []}}"#
            );
            let tree = Tree::from_text(&format!("/var/lib/cias/journal.json = {journal}\n"));
            let fake = Fake::default();
            let system = fake.on(tree.root());
            release(&system, &owned).unwrap();
            assert_eq!(fake.lines(), wanted);
        }
    }

    #[test]
    fn no_metadata_server_goes_on() {
        let tree = Tree::from_text("/usr/sbin/mfsmaster = x\n");
        let fake = with_metadata_server();
        let system = fake.on(tree.root());
        assert_eq!(withdraw(&system), Ended::Withdrawn);
        let lines = fake.lines();
        assert!(lines.contains(&"mfsmaster stop".into()), "{lines:?}");
    }

    #[test]
    fn what_fails_keeps_nothing_else_from_being_given_up() {
        // An address that this machine has.
        let journal = r#"{"schema": 1, "role": "founder", "place": {"address": "127.0.0.1", "name": "n", "fqdn": "n.x"}, "stages": []}"#;
        let tree = Tree::from_text(&format!(
            "/var/lib/cias/journal.json = {journal}\n/run/cias/enrol-sshd.pid = 7\n/proc/7/stat = 7 (sshd) S\n"
        ));
        let fake = Fake::default().fails("start-stop-daemon", 1, "no");
        let system = fake.on(tree.root());
        assert!(
            matches!(withdraw(&system), Ended::Failed(reason) if reason.contains("start-stop-daemon"))
        );
        assert!(
            fake.lines()
                .iter()
                .any(|line| line.starts_with("ip addr del")),
            "{:?}",
            fake.lines()
        );
    }
}
