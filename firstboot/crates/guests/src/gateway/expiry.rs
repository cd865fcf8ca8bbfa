//! Mails the entries of `router.toml` whose `meta.expiry` has passed, once for each entry and date.
//! What was mailed is recorded in `/etc/pve`, so that the next Master does not mail it again.

use std::collections::BTreeSet;

use anyhow::Result;
use cias_gateway::entries::{self, Entry};
use cias_gateway::store;
use cias_host::system::System;
use cias_host::text::truncate;
use cias_host::{files, hex};
use cias_notify::Event;
use cias_notify::event::EventKind;
use cias_platform::cluster::liveness;
use cias_platform::pmxcfs::cias::MAILED_EXPIRIES;
use cias_site::Site;
use cias_state::role::MasterRole;
use sha2::{Digest, Sha256};

/// Keeps the mail readable, and within what a webhook takes.
const MAX_LISTED_ENTRIES: usize = 200;

/// A note may have 4,000 characters, and a line of a mail 998.
const MAX_NOTE_LENGTH: usize = 100;

/// Short enough for 10,000 expired entries in one file of `/etc/pve`, which holds 128 KiB.
const FINGERPRINT_BYTES: usize = 6;

/// Sends one message about the entries that have expired since the last call, if this node is the
/// Master. Disabled entries do not count.
pub(crate) fn mail_expired_entries(system: &System, site: &Site) -> Result<()> {
    let root = &system.root;
    if !MasterRole::read(root)?.is_master() || !liveness::is_writable(root) {
        return Ok(());
    }
    let Some(version) = store::newest(root)? else {
        return Ok(());
    };

    let mut expired = entries::list(&version.text)?;
    expired.retain(|entry| entry.enabled && entry.expired);

    let record_path = root.path(MAILED_EXPIRIES);
    let record = files::read_editable(&record_path)?.unwrap_or_default();
    let mailed: BTreeSet<&str> = record.lines().collect();
    let unmailed: Vec<&Entry> = expired
        .iter()
        .filter(|entry| !mailed.contains(fingerprint(entry).as_str()))
        .collect();
    if unmailed.is_empty() {
        return Ok(());
    }

    // Recorded first: if that failed after the mail, the mail would repeat without end. A mail that
    // cannot be sent now is queued. Entries that are gone drop out of the record here.
    let fingerprints: Vec<String> = expired.iter().map(fingerprint).collect();
    files::write(&record_path, fingerprints.join("\n"), 0o600)?;
    cias_notify::send_event(system, site, expiry_event(system, site, &unmailed));
    Ok(())
}

/// Identifies an entry together with its date.
fn fingerprint(entry: &Entry) -> String {
    let date = entry.expiry.as_deref().unwrap_or_default();
    let digest = Sha256::digest(format!("{} {} {date}", entry.table, entry.id));
    hex::encode(&digest[..FINGERPRINT_BYTES])
}

fn expiry_event(system: &System, site: &Site, entries: &[&Entry]) -> Event {
    let subject = match entries {
        [entry] => format!(
            "the gateway's entry {} {} has expired",
            entry.table, entry.id
        ),
        _ => format!("{} entries of the gateway have expired", entries.len()),
    };

    let listed = entries.iter().take(MAX_LISTED_ENTRIES);
    let mut lines: Vec<String> = listed.map(|entry| describe(entry)).collect();
    if entries.len() > MAX_LISTED_ENTRIES {
        lines.push(format!("and {} more", entries.len() - MAX_LISTED_ENTRIES));
    }

    let remedy = "an expired entry stays in force: remove it, or give it a later meta.expiry; `cias gateway list` shows all entries";
    let here = cias_notify::local_node(&system.root);
    Event::report(EventKind::Expired, site, &here, &subject, remedy, &lines)
}

/// One line with the entry, its last day, and the notes that tell whom to ask.
fn describe(entry: &Entry) -> String {
    let date = entry.expiry.as_deref().unwrap_or_default();
    let mut parts = vec![format!("{} {}: last day {date}", entry.table, entry.id)];
    for key in ["description", "contact", "email"] {
        if let Some(note) = entry.notes.get(key) {
            parts.push(format!(
                "{key}: {}",
                truncate(note.clone(), MAX_NOTE_LENGTH)
            ));
        }
    }
    parts.join("; ")
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_host::testing::cluster::join;
    use cias_platform::programs::Fake;
    use cias_site::testing::example_site;
    use cias_state::journal::{Journal, NodeRole};

    use super::*;

    const ROUTER: &str = "schema = 1\nsite.domain = 'example.com'\nlan.address = '10.0.0.254/8'\n\
        wan = { netmask = '255.255.255.0', gateway = '192.0.2.1' }\n\
        external = { pve = '192.0.2.2', vm = { 0 = '192.0.2.4' } }\n";

    fn guest(vmid: u32, expiry: &str, more: &str) -> String {
        format!("[[vm]]\nvmid = {vmid}\nmeta.expiry = '{expiry}'\n{more}\n")
    }

    /// Runs the duty twice on a new node of a cluster that has these entries and this `record`.
    /// Returns the events, and updates the record.
    fn events(role: NodeRole, entries: &str, record: &mut String) -> Vec<Event> {
        let tree = Tree::from_text("/run/cias/\n/etc/pve/priv/cias/\n");
        let root = tree.root();
        join(tree.path(), "m", 1, &[("m", 1)]);
        let mut journal = Journal::open(&root).unwrap();
        journal.update(|state| state.role = Some(role)).unwrap();
        store::initialise(&root, &format!("{ROUTER}{entries}")).unwrap();
        files::write(&root.path(MAILED_EXPIRIES), &*record, 0o600).unwrap();

        // A mail that sendmail defers stays in the queue, where it can be read.
        let fake = Fake::default().fails("sendmail", 75, "try again");
        for _ in 0..2 {
            mail_expired_entries(&fake.on(tree.root()), &example_site()).unwrap();
        }

        *record = root.read_text(MAILED_EXPIRIES).unwrap();
        let queue = "/var/lib/cias/notify";
        let mut events = Vec::new();
        for name in root.list_dir(queue) {
            let queued: serde_json::Value = root.read_json(&format!("{queue}/{name}")).unwrap();
            events.push(serde_json::from_value(queued["event"].clone()).unwrap());
        }
        assert_eq!(events.len(), fake.lines().len());
        events
    }

    #[test]
    fn each_entry_is_mailed_once_for_each_date_whichever_node_is_the_master() {
        let mut record = String::new();
        let mut entries = guest(101, "2020/3/1", "meta.contact = 'Anna'")
            + &guest(102, "2999-01-01", "")
            + &guest(103, "NEVER", "")
            + &guest(104, "2020-03-01", "enable = false");
        assert_eq!(events(NodeRole::Node, &entries, &mut record), []);

        let first = events(NodeRole::Founder, &entries, &mut record);
        assert_eq!(first.len(), 1);
        assert_eq!(first[0].subject, "the gateway's entry vm 101 has expired");
        assert_eq!(
            first[0].machine.as_deref(),
            Some("vm 101: last day 2020-03-01; contact: Anna")
        );
        assert_eq!(events(NodeRole::Founder, &entries, &mut record), []);

        entries += &guest(105, "2020-03-01", "");
        let added = events(NodeRole::Founder, &entries, &mut record);
        assert_eq!(
            added[0].machine.as_deref(),
            Some("vm 105: last day 2020-03-01")
        );

        entries = entries.replace("2020/3/1", "2021-03-01");
        let extended = events(NodeRole::Founder, &entries, &mut record);
        assert_eq!(extended[0].subject, first[0].subject);
        assert_eq!(record.lines().count(), 2);
    }

    #[test]
    fn many_entries_make_one_mail_of_limited_length() {
        // No guest can have a VMID that ends in 00.
        let entries: String = (101..=352)
            .filter(|vmid| vmid % 100 != 0)
            .map(|vmid| guest(vmid, "2020-03-01", ""))
            .collect();
        let sent = events(NodeRole::Founder, &entries, &mut String::new());

        assert_eq!(sent.len(), 1);
        assert_eq!(sent[0].subject, "250 entries of the gateway have expired");
        let list = sent[0].machine.as_deref().unwrap();
        assert!(
            list.ends_with("vm 302: last day 2020-03-01\nand 50 more"),
            "{list}"
        );
    }
}
