//! A cluster with all its services, and its surroundings: a NAS, a mail relay, a webhook receiver
//! and an upstream router.

use anyhow::{Context, Result, ensure};
use cias_host::runner::Command;
use toml_edit::{Array, ArrayOfTables, DocumentMut, Item, Table, value};

use super::fleet::{DiskTemplate, Fleet, unpin_founder};
use super::install_run::{self, BOOT_TIMEOUT, PHASES_FILE};
use super::saved_clusters;
use super::saved_clusters::{CLUSTER_NAME, NODE_ADDRESSES};
use crate::backends::qemu::guest;
use crate::backends::qemu::guest::QemuGuest;
use crate::context::Lab;
use crate::nas::Nas;
use crate::net::{LAB_ADDRESS, LabNetwork, METADATA_CLIENT_ADDRESS};
use crate::phases::PhaseTimes;
use crate::sink::MessageSink;
use crate::sink::http::{self, WebhookPost};
use crate::sink::smtp::{self, Mail};

/// The VIP, by the address plan.
pub(crate) const VIP: &str = "10.254.0.254";

/// The WAN address, and the upstream router.
pub(crate) const WAN_ADDRESSES: (&str, &str) = ("192.168.56.101", "192.168.56.1");

/// The site's NAS.
pub(crate) const NAS: (&str, &str) = ("nas-1", "10.253.1.1");

/// Path of the site's webhook.
pub(crate) const WEBHOOK_PATH: &str = "/hook/T0KEN";

/// The directory of the saved cluster of three.
pub(crate) const SAVED_THREE_NODES: &str = "saved-services";

/// Memory of a server in MiB: with less the metadata server is killed at the first mount.
pub(crate) const SERVICES_MEMORY_MIB: u32 = 1280;

/// The site's mail address.
const ADMINISTRATOR: &str = "admin@example.com";

/// The lab's site with a NAS, a gateway outside and notifications, without a pinned founder.
pub(crate) fn template(lab: &Lab) -> Result<DiskTemplate> {
    Ok(
        DiskTemplate::with_site_change(lab, "services-site", add_services_to_site)?
            .with_memory(SERVICES_MEMORY_MIB),
    )
}

fn add_services_to_site(site: &mut DocumentMut) {
    unpin_founder(site);
    site["network"]["wan_address"] = value(format!("{}/24", WAN_ADDRESSES.0));
    site["network"]["wan_gateway"] = value(WAN_ADDRESSES.1);
    site["moosefs"]["clients"] = value(Array::from_iter([METADATA_CLIENT_ADDRESS]));
    let mut nas = Table::new();
    nas["name"] = value(NAS.0);
    nas["address"] = value(NAS.1);
    site["nas"] = Item::ArrayOfTables([nas].into_iter().collect::<ArrayOfTables>());
    site["notify"]["relay"] = value(LAB_ADDRESS);
    site["notify"]["webhook"] = value(format!("http://{LAB_ADDRESS}:{}{WEBHOOK_PATH}", http::PORT));
}

/// What is beside the cluster on its segment.
pub(crate) struct Surroundings<'n> {
    /// The NAS.
    pub(crate) nas: Nas<'n>,
    /// The relay.
    pub(crate) mails: MessageSink<Mail>,
    /// The webhook's service.
    pub(crate) posts: MessageSink<WebhookPost>,
}

impl<'n> Surroundings<'n> {
    /// Starts the NAS, the relay and the webhook receiver.
    pub(crate) fn start(fleet: &'n Fleet) -> Result<Self> {
        let net: &LabNetwork = &fleet.net;
        net.run(&Command::new("ip").args([
            "address",
            "add",
            &format!("{}/24", WAN_ADDRESSES.1),
            "dev",
            "lan",
        ]))?;
        // All scenarios share one NAS directory, because the saved cluster that they start from has
        // mounted it.
        let directory = fleet
            .directory
            .parent()
            .context("finding the directory of the scenarios")?;
        Ok(Self {
            nas: Nas::start(net, directory, NAS.0, NAS.1)?,
            mails: smtp::listen(net)?,
            posts: http::listen(net)?,
        })
    }

    /// Waits until mail and webhook have told the administrator that the cluster was created and
    /// which nodes have joined.
    pub(crate) fn wait_for_notifications(
        &self,
        fleet: &Fleet,
        guests: &mut [QemuGuest],
        addresses: &[&str],
    ) -> Result<()> {
        let mut wanted = vec![(
            "founded",
            format!("[{CLUSTER_NAME}] the cluster {CLUSTER_NAME} was created"),
        )];
        for address in &addresses[1..] {
            let name = fleet.node(address).run("hostname")?;
            wanted.push(("joined", format!("[{CLUSTER_NAME}] {name}")));
        }

        for (event, subject) in wanted {
            guest::wait_until_all(guests, &format!("mail {subject:?}"), BOOT_TIMEOUT, |_| {
                Ok(self
                    .mails
                    .received()
                    .iter()
                    .any(|mail| has_subject(mail, &subject))
                    .then_some(()))
            })?;
            guest::wait_until_all(
                guests,
                &format!("post of the event {event}"),
                BOOT_TIMEOUT,
                |_| {
                    Ok(self
                        .posts
                        .received()
                        .iter()
                        .any(|post| is_post_of_event(post, event))
                        .then_some(()))
                },
            )?;
        }

        for mail in self.mails.received() {
            for line in ["\nNode      pve-rack-a-", "\nNext try  ", "\nWay out   "] {
                ensure!(
                    mail.text.contains(line),
                    "found {mail:?}, wanted a line {line:?}"
                );
            }
            let sender = mail.from.starts_with("root@pve-") && mail.from.ends_with(".example.com");
            ensure!(
                sender && mail.to == [ADMINISTRATOR],
                "found {mail:?}, wanted one of a node to {ADMINISTRATOR}"
            );
        }

        for post in self.posts.received() {
            let json = post.json();
            for key in ["node", "role", "reason", "way_out", "time"] {
                let has_text = json[key].as_str().is_some_and(|text| !text.is_empty());
                ensure!(has_text, "found {post:?}, wanted text for {key}");
            }
        }

        let count = |event: &str| {
            self.posts
                .received()
                .iter()
                .filter(|post| is_post_of_event(post, event))
                .count()
        };
        ensure!(
            (count("founded"), count("joined")) == (1, addresses.len() - 1),
            "found the posts {:?}, wanted one that the cluster was founded, and one for each other node",
            self.posts.received()
        );
        Ok(())
    }
}

/// Does the mail have this subject, or one that begins with it and reports a join?
fn has_subject(mail: &Mail, subject: &str) -> bool {
    mail.header("Subject").is_some_and(|found| {
        found == subject || (found.starts_with(subject) && found.ends_with(" has joined"))
    })
}

/// Whether `post` reports this event for the lab's cluster.
pub(crate) fn is_post_of_event(post: &WebhookPost, event: &str) -> bool {
    let json = post.json();
    post.path == WEBHOOK_PATH
        && post.content_type == "application/json"
        && json["event"] == event
        && json["cluster"] == CLUSTER_NAME
}

/// Three servers that were powered on together and have all services; the administrator was told of
/// it.
pub(crate) fn saved_three_nodes(lab: &Lab, name: &str) -> Result<Fleet> {
    Fleet::from_saved_state(
        lab,
        &template(lab)?.in_slow_motion(),
        name,
        (SAVED_THREE_NODES, 3),
        |fleet, guests| {
            // The servers are copies of that installation and were just powered on: the phases go
            // on from it.
            let mut phases =
                PhaseTimes::resume_from(&install_run::ensure_installation(lab)?.join(PHASES_FILE))?;
            let environment = Surroundings::start(fleet)?;
            wait_until_services_up(fleet, guests, &NODE_ADDRESSES, &mut phases)?;
            phases.print_and_save(&fleet.directory.join(PHASES_FILE))?;
            saved_clusters::assert_cluster_complete(fleet, &NODE_ADDRESSES)?;
            saved_clusters::wait_for_condition(
                fleet,
                guests,
                NODE_ADDRESSES[0],
                "grep -q '3 of 3 voters are heard' /etc/issue",
                "vote of all nodes",
            )?;
            environment.wait_for_notifications(fleet, guests, &NODE_ADDRESSES)
        },
    )
}

/// Waits until the nodes at `addresses` have all services and all is done, and notes when each got
/// there.
pub(crate) fn wait_until_services_up(
    fleet: &Fleet,
    guests: &mut [QemuGuest],
    addresses: &[&str],
    phases: &mut PhaseTimes,
) -> Result<()> {
    guest::wait_until_all(guests, "services on all nodes", BOOT_TIMEOUT * 5, |_| {
        for address in addresses {
            let [settled, mounted, done] = ["identity settled", "storage mounted", "all done"]
                .map(|what| format!("{what}: {address}"));
            if !phases.has(&settled) && fleet.net.answers_ping(address)? {
                phases.note(&settled);
            }
            let node = fleet.node(address);
            let is_next = phases.has(&settled) && !phases.has(&mounted);
            if is_next
                && node
                    .try_run("grep -q ' /mnt/mfs fuse' /proc/mounts")?
                    .is_some()
            {
                phases.note(&mounted);
            }
            if phases.has(&mounted) && !phases.has(&done) && node.is_done()? {
                phases.note(&done);
            }
        }

        if !phases.has("VIP answers") && fleet.net.answers_ping(VIP)? {
            phases.note("VIP answers");
        }
        Ok(addresses
            .iter()
            .all(|address| phases.has(&format!("all done: {address}")))
            .then_some(()))
    })?;

    ensure!(
        phases.has("VIP answers"),
        "all nodes are done, and nobody answers at {VIP}"
    );
    Ok(())
}

/// Resumes the saved cluster. QEMU must translate its code again, so at first a node may be too slow
/// even for ARP.
pub(crate) fn resume(fleet: &Fleet) -> Result<Vec<QemuGuest<'_>>> {
    let mut guests = fleet.start(0..3)?;
    for address in NODE_ADDRESSES.into_iter().chain([VIP]) {
        let what = format!("answer of {address}");
        guest::wait_until_all(&mut guests, &what, BOOT_TIMEOUT, |_| {
            Ok(fleet.net.answers_ping(address)?.then_some(()))
        })?;
    }
    Ok(guests)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mails_and_posts_are_recognized() {
        let mail = |subject: &str| Mail {
            text: format!("Subject: {subject}\n\nbody\n"),
            ..Mail::default()
        };
        let joined = "[DLLL-CIAS] pve-a-1-1";
        assert!(has_subject(
            &mail("[DLLL-CIAS] pve-a-1-1.example.com has joined"),
            joined
        ));
        assert!(has_subject(
            &mail("[DLLL-CIAS] pve-a-1-1 has joined"),
            joined
        ));
        assert!(!has_subject(
            &mail("[DLLL-CIAS] pve-a-1-1 has not joined"),
            joined
        ));
        assert!(!has_subject(
            &mail("[DLLL-CIAS] pve-a-1-2 has joined"),
            joined
        ));
        let post = |path: &str, event: &str| WebhookPost {
            path: path.into(),
            content_type: "application/json".into(),
            body: format!("{{\"event\":\"{event}\",\"cluster\":\"{CLUSTER_NAME}\"}}"),
        };
        assert!(is_post_of_event(&post(WEBHOOK_PATH, "joined"), "joined"));
        assert!(
            !is_post_of_event(&post("/", "joined"), "joined")
                && !is_post_of_event(&post(WEBHOOK_PATH, "refused"), "joined")
        );
    }

    #[test]
    fn the_site_has_what_the_scenarios_need() {
        let mut document: DocumentMut =
            "[role]\nfounder = { serial = \"x\" }\n[network]\n[notify]\n"
                .parse()
                .unwrap();
        add_services_to_site(&mut document);
        let text = document.to_string();
        assert!(
            text.contains("[[nas]]\nname = \"nas-1\"\naddress = \"10.253.1.1\"\n"),
            "{text}"
        );
        assert!(
            !text.contains("founder") && text.contains("relay = \"10.0.0.254\""),
            "{text}"
        );
    }
}
