//! Checks the notifications that the administrator gets when something happens to a cluster.

use anyhow::{Context, Result, ensure};
use cias_firstboot::cluster::enrol::protocol::NodeMessage;

use super::fleet::Fleet;
use super::install_run::{BOOT_TIMEOUT, ensure_installation};
use super::intruder::{self, IntruderKeys};
use super::saved_clusters::{CLUSTER_NAME, NODE_ADDRESSES};
use super::service_cluster::{Surroundings, is_post_of_event};
use crate::backends::qemu::guest;
use crate::backends::qemu::guest::QemuGuest;
use crate::context::Lab;
use crate::site::LabSite;

/// A cron table that a step of the provisioning reads.
const CRON_TABLE: &str = "/etc/cron.d/cias";

/// Causes a test message, a refused connection and a failed step. Each must arrive by mail and by
/// webhook.
pub(crate) fn assert_notifications_arrive(
    lab: &Lab,
    fleet: &Fleet,
    guests: &mut [QemuGuest],
    environment: &Surroundings,
) -> Result<()> {
    let master = fleet.node(NODE_ADDRESSES[0]);
    let node = fleet.node(NODE_ADDRESSES[1]);
    node.run("cias notify test")?;
    wait_for_notification(
        guests,
        environment,
        "test",
        "a test of the notifications",
        &["Next try  none"],
    )?;

    let site = LabSite::in_directory(&ensure_installation(lab)?);
    let keys = IntruderKeys::make(&site, &fleet.directory)?;
    let premature_message =
        serde_json::to_string(&NodeMessage::Joined).context("writing what a node says")?;
    let answer = intruder::send_to_enrolment(master, &keys, &format!("{premature_message}\n"))?;
    ensure!(
        answer.contains("before it had asked for one"),
        "found {answer:?}, wanted a refusal"
    );

    let lines = [
        "Node      a connection (newcomer)",
        "Next try  the server asks again",
        "Way out   `cias enrol list`",
    ];
    wait_for_notification(
        guests,
        environment,
        "refused",
        "a connection was refused (early)",
        &lines,
    )?;
    master.assert_output_contains("cat /var/log/cias/enrol.log", "refused (early)")?;

    node.run(&format!("rm -f {CRON_TABLE} && mkdir {CRON_TABLE}"))?;
    node.assert_output_contains("cias run 2>&1; echo code-$?", "code-1")?;
    let name = node.run("hostname -f")?;
    let subject = format!("{name}: keep the gateway's archive failed");
    let lines = [
        &format!("Node      {name} (node)"),
        "Step      keep the gateway's archive",
        "Next try  by the agent",
    ];
    wait_for_notification(guests, environment, "step-failed", &subject, &lines)?;
    node.run(&format!("rmdir {CRON_TABLE} && cias run"))?;
    Ok(())
}

/// Waits for a mail with this subject and for a webhook post of the `event`. Each of `lines` must
/// be the start of a line of the mail.
fn wait_for_notification(
    guests: &mut [QemuGuest],
    environment: &Surroundings,
    event: &str,
    subject: &str,
    lines: &[&str],
) -> Result<()> {
    let subject = format!("[{CLUSTER_NAME}] {subject}");
    let mail = guest::wait_until_all(guests, &format!("mail {subject:?}"), BOOT_TIMEOUT, |_| {
        let mut mails = environment.mails.received().into_iter();
        Ok(mails.find(|mail| mail.header("Subject").as_ref() == Some(&subject)))
    })?;
    for line in lines {
        ensure!(
            mail.text.contains(&format!("\n{line}")),
            "found {mail:?}, wanted a line {line:?}"
        );
    }

    guest::wait_until_all(
        guests,
        &format!("post of the event {event}"),
        BOOT_TIMEOUT,
        |_| {
            Ok(environment
                .posts
                .received()
                .iter()
                .any(|post| is_post_of_event(post, event))
                .then_some(()))
        },
    )
}
