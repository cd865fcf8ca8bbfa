//! Mails that ha-manager has reset this node. Proxmox VE mails only when the other nodes fence one,
//! and so says nothing when a switch has taken the quorum from all of them.

use anyhow::Result;
use cias_host::files;
use cias_host::system::System;
use cias_notify::Event;
use cias_notify::event::EventKind;
use cias_platform::cluster::ha_reset::{self, LOG_ADVICE};
use cias_site::Site;

/// Exists once the previous boot has been examined.
const CHECKED_MARKER: &str = "/run/cias/ha-reset-checked";

/// Needs no quorum, which the node may still lack.
pub(crate) fn mail_once(system: &System, site: &Site) -> Result<()> {
    let root = &system.root;
    if root.try_exists(CHECKED_MARKER)? {
        return Ok(());
    }

    if let Some(announcement) = ha_reset::find_in_previous_boot(system)? {
        let here = cias_notify::local_node(root);
        let subject = format!("{} was reset by the HA manager", here.node);
        log::warn!("{subject}: {announcement}");

        let remedy = format!(
            "{LOG_ADVICE} on that node shows why; run `cias maintenance on --site` before you work on the switch"
        );
        let lines = [
            "The usual cause is a minute without quorum. All guests of the node were ended, also those outside HA.".to_owned(),
            announcement,
        ];
        let event = Event::report(EventKind::Reset, site, &here, &subject, &remedy, &lines);
        cias_notify::send_event(system, site, event);
    }
    files::write(&root.path(CHECKED_MARKER), "", 0o644)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_platform::programs::Pve9Fake;
    use cias_site::testing::example_site;

    use super::*;

    fn count_mails(tree: &Tree, fake: &Pve9Fake) -> Result<usize> {
        mail_once(&fake.on(tree.root()), &example_site())?;
        Ok(fake
            .lines()
            .iter()
            .filter(|line| line.contains("sendmail"))
            .count())
    }

    #[test]
    fn a_reset_is_mailed_once_as_soon_as_the_journal_can_be_read() {
        let tree = Tree::from_text("/run/cias/\n/var/lib/cias/\n");
        let unreadable = Pve9Fake::default().fails("journalctl", 1, "Input/output error");
        count_mails(&tree, &unreadable).unwrap_err();

        for wanted in [1, 0] {
            let reset =
                Pve9Fake::default().prints("journalctl", "client watchdog is about to expire\n");
            assert_eq!(count_mails(&tree, &reset).unwrap(), wanted);
        }
    }

    #[test]
    fn a_first_boot_and_a_reboot_are_not_mailed() {
        for fake in [
            Pve9Fake::default().fails(
                "journalctl",
                1,
                "No journal boot entry found for the specified boot (-1).",
            ),
            Pve9Fake::default().prints("journalctl", "clean exit\n"),
        ] {
            assert_eq!(
                count_mails(&Tree::from_text("/run/cias/\n"), &fake).unwrap(),
                0
            );
        }
    }
}
