//! Checks the notifications that the administrator gets when something happens to a cluster.

use anyhow::{Context, Result, ensure};
use cias_firstboot::cluster::enrol::protocol::NodeMessage;

use super::Lab;
use super::fleet::Fleet;
use super::install_run::BOOT;
use super::intruder::{self, Keys};
use super::services_snapshots::{Environment, is_posted};
use super::snapshots::{CLUSTER, NODES};
use crate::guest::{self, Guest};

/// A cron table that a step of the provisioning reads.
const TABLE: &str = "/etc/cron.d/cias";

/// Causes a test message, a refused connection and a failed step. Each must arrive by mail and by
/// webhook.
pub fn arrives(
    lab: &Lab,
    fleet: &Fleet,
    guests: &mut [Guest],
    environment: &Environment,
) -> Result<()> {
    let master = fleet.node(NODES[0]);
    let node = fleet.node(NODES[1]);
    node.ask("cias notify test")?;
    told(
        guests,
        environment,
        "test",
        "a test of the notifications",
        &["Next try  none"],
    )?;

    let keys = Keys::make(lab, &fleet.directory)?;
    let early = serde_json::to_string(&NodeMessage::Joined).context("writing what a node says")?;
    let answer = intruder::says(fleet, &keys, NODES[0], &format!("{early}\n"))?;
    ensure!(
        answer.contains("before it had asked for one"),
        "found {answer:?}, wanted a refusal"
    );
    let lines = [
        "Node      a connection (newcomer)",
        "Next try  the server asks again",
        "Way out   `cias enrol list`",
    ];
    told(
        guests,
        environment,
        "refused",
        "a connection was refused (early)",
        &lines,
    )?;
    master.contains("cat /var/log/cias/enrol.log", "refused (early)")?;

    node.ask(&format!("rm -f {TABLE} && mkdir {TABLE}"))?;
    node.contains("cias run 2>&1; echo code-$?", "code-1")?;
    let name = node.ask("hostname -f")?;
    let subject = format!("{name}: keep the gateway's archive failed");
    let lines = [
        &format!("Node      {name} (node)"),
        "Step      keep the gateway's archive",
        "Next try  by the agent",
    ];
    told(guests, environment, "step-failed", &subject, &lines)?;
    node.ask(&format!("rmdir {TABLE} && cias run")).map(drop)
}

/// Waits for a mail with this subject, in which `lines` begin lines, and for a post of the `event`.
fn told(
    guests: &mut [Guest],
    environment: &Environment,
    event: &str,
    subject: &str,
    lines: &[&str],
) -> Result<()> {
    let subject = format!("[{CLUSTER}] {subject}");
    let mail = guest::all(guests, &format!("mail {subject:?}"), BOOT, |_| {
        let mut mails = environment.mails.received().into_iter();
        Ok(mails.find(|mail| mail.head("Subject").as_ref() == Some(&subject)))
    })?;
    for line in lines {
        ensure!(
            mail.text.contains(&format!("\n{line}")),
            "found {mail:?}, wanted a line {line:?}"
        );
    }
    guest::all(guests, &format!("post of the event {event}"), BOOT, |_| {
        Ok(environment
            .posts
            .received()
            .iter()
            .any(|post| is_posted(post, event))
            .then_some(()))
    })
}
