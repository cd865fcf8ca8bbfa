//! A cluster with all its services, and its surroundings: a NAS, a mail relay, a webhook receiver
//! and an upstream router.

use anyhow::{Context, Result, ensure};
use cias_host::runner::Command;
use toml_edit::{ArrayOfTables, DocumentMut, Item, Table, value};

use super::Lab;
use super::fleet::{Fleet, Template, unpin};
use super::install_run::{self, BOOT, PHASES};
use super::snapshots::{self, CLUSTER, NODES};
use crate::guest::{self, Guest};
use crate::nas::Nas;
use crate::net::{GATEWAY, Net};
use crate::phases::Phases;
use crate::sink::Sink;
use crate::sink::http::{self, Post};
use crate::sink::smtp::{self, Mail};

/// The VIP, by the address plan.
pub const VIP: &str = "10.254.0.254";

/// The WAN address, and the upstream router.
pub const OUTSIDE: (&str, &str) = ("192.168.56.101", "192.168.56.1");

/// The site's NAS.
pub const NAS: (&str, &str) = ("nas-1", "10.253.1.1");

/// Path of the site's webhook.
pub const HOOK: &str = "/hook/T0KEN";

/// The directory of the saved cluster of three.
pub const THREE: &str = "saved-services";

/// Memory of a server in MiB: with less the metadata server is killed at the first mount.
pub const MEMORY: u32 = 1280;

/// The site's mail address.
const ADMINISTRATOR: &str = "admin@example.com";

/// The lab's site with a NAS, a gateway outside and notifications, without a pinned founder.
pub fn template(lab: &Lab) -> Result<Template> {
    Ok(Template::changed(lab, "services-site", site)?.with_memory(MEMORY))
}

fn site(site: &mut DocumentMut) {
    unpin(site);
    site["network"]["wan_address"] = value(format!("{}/24", OUTSIDE.0));
    site["network"]["wan_gateway"] = value(OUTSIDE.1);
    let mut nas = Table::new();
    nas["name"] = value(NAS.0);
    nas["address"] = value(NAS.1);
    site["nas"] = Item::ArrayOfTables([nas].into_iter().collect::<ArrayOfTables>());
    site["notify"]["relay"] = value(GATEWAY);
    site["notify"]["webhook"] = value(format!("http://{GATEWAY}:{}{HOOK}", http::PORT));
}

/// What is beside the cluster on its segment.
pub struct Environment<'n> {
    /// The NAS.
    pub nas: Nas<'n>,
    /// The relay.
    pub mails: Sink<Mail>,
    /// The webhook's service.
    pub posts: Sink<Post>,
}

impl<'n> Environment<'n> {
    /// Starts the NAS, the relay and the webhook receiver.
    pub fn start(fleet: &'n Fleet) -> Result<Self> {
        let net: &Net = &fleet.net;
        net.run(&Command::new("ip").args([
            "address",
            "add",
            &format!("{}/24", OUTSIDE.1),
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
    pub fn has_told(&self, fleet: &Fleet, guests: &mut [Guest], addresses: &[&str]) -> Result<()> {
        let mut wanted = vec![(
            "founded",
            format!("[{CLUSTER}] the cluster {CLUSTER} was created"),
        )];
        for address in &addresses[1..] {
            let name = fleet.node(address).ask("hostname")?;
            wanted.push(("joined", format!("[{CLUSTER}] {name}")));
        }

        for (event, subject) in wanted {
            guest::all(guests, &format!("mail {subject:?}"), BOOT, |_| {
                Ok(self
                    .mails
                    .received()
                    .iter()
                    .any(|mail| is_told(mail, &subject))
                    .then_some(()))
            })?;
            guest::all(guests, &format!("post of the event {event}"), BOOT, |_| {
                Ok(self
                    .posts
                    .received()
                    .iter()
                    .any(|post| is_posted(post, event))
                    .then_some(()))
            })?;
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
                .filter(|post| is_posted(post, event))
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
fn is_told(mail: &Mail, subject: &str) -> bool {
    mail.head("Subject").is_some_and(|found| {
        found == subject || (found.starts_with(subject) && found.ends_with(" has joined"))
    })
}

/// Whether `post` reports this event for the lab's cluster.
pub fn is_posted(post: &Post, event: &str) -> bool {
    let json = post.json();
    post.path == HOOK
        && post.kind == "application/json"
        && json["event"] == event
        && json["cluster"] == CLUSTER
}

/// Three servers that were powered on together and have all services; the administrator was told of
/// it.
pub fn three(lab: &Lab, name: &str) -> Result<Fleet> {
    Fleet::saved(
        lab,
        &template(lab)?.in_slow_motion(),
        name,
        (THREE, 3),
        |fleet, guests| {
            // The servers are copies of that installation and were just powered on: the phases go
            // on from it.
            let mut phases = Phases::after(&install_run::installation(lab)?.join(PHASES))?;
            let environment = Environment::start(fleet)?;
            up(fleet, guests, &NODES, &mut phases)?;
            phases.end(&fleet.directory.join(PHASES))?;
            snapshots::whole(fleet, &NODES)?;
            snapshots::holds(
                fleet,
                guests,
                NODES[0],
                "grep -q '3 of 3 voters are heard' /etc/issue",
                "vote of all nodes",
            )?;
            environment.has_told(fleet, guests, &NODES)
        },
    )
}

/// Waits until the nodes at `addresses` have all services and all is done, and notes when each got
/// there.
pub fn up(
    fleet: &Fleet,
    guests: &mut [Guest],
    addresses: &[&str],
    phases: &mut Phases,
) -> Result<()> {
    guest::all(guests, "services on all nodes", BOOT * 5, |_| {
        for address in addresses {
            let [settled, mounted, done] = ["identity settled", "storage mounted", "all done"]
                .map(|what| format!("{what}: {address}"));
            if !phases.has(&settled) && fleet.net.answers(address)? {
                phases.note(&settled);
            }
            let node = fleet.node(address);
            let is_next = phases.has(&settled) && !phases.has(&mounted);
            if is_next
                && node
                    .try_ask("grep -q ' /mnt/mfs fuse' /proc/mounts")?
                    .is_some()
            {
                phases.note(&mounted);
            }
            if phases.has(&mounted) && !phases.has(&done) && node.is_done()? {
                phases.note(&done);
            }
        }

        if !phases.has("VIP answers") && fleet.net.answers(VIP)? {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mail_and_a_post_are_told_from_others() {
        let mail = |subject: &str| Mail {
            text: format!("Subject: {subject}\n\nbody\n"),
            ..Mail::default()
        };
        let joined = "[DLLL-CIAS] pve-a-1-1";
        assert!(is_told(
            &mail("[DLLL-CIAS] pve-a-1-1.example.com has joined"),
            joined
        ));
        assert!(is_told(&mail("[DLLL-CIAS] pve-a-1-1 has joined"), joined));
        assert!(!is_told(
            &mail("[DLLL-CIAS] pve-a-1-1 has not joined"),
            joined
        ));
        assert!(!is_told(&mail("[DLLL-CIAS] pve-a-1-2 has joined"), joined));
        let post = |path: &str, event: &str| Post {
            path: path.into(),
            kind: "application/json".into(),
            body: format!("{{\"event\":\"{event}\",\"cluster\":\"{CLUSTER}\"}}"),
        };
        assert!(is_posted(&post(HOOK, "joined"), "joined"));
        assert!(
            !is_posted(&post("/", "joined"), "joined")
                && !is_posted(&post(HOOK, "refused"), "joined")
        );
    }

    #[test]
    fn the_site_has_what_the_scenarios_need() {
        let mut document: DocumentMut =
            "[role]\nfounder = { serial = \"x\" }\n[network]\n[notify]\n"
                .parse()
                .unwrap();
        site(&mut document);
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
