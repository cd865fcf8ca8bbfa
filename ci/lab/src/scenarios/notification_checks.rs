//! Checks that the administrator learns of events both by mail and by webhook.

use anyhow::{Result, ensure};
use cias_cluster::enrol::protocol::NodeMessage;
use toml_edit::value;

use crate::harness::cluster::CLUSTER_NAME;
use crate::harness::intruder::{self, IntruderKeys};
use crate::harness::ssh_node::SshNode;
use crate::net::LAB_ADDRESS;
use crate::rack::{NODE_NAMES, Rack};
use crate::sink::MessageSink;
use crate::sink::http::{self, WebhookPost};
use crate::sink::smtp::Mail;

const WEBHOOK_PATH: &str = "/hook/T0KEN";

/// The site's mail address.
const ADMINISTRATOR: &str = "admin@example.com";

/// A cron table that a step of the provisioning reads.
const CRON_TABLE: &str = "/etc/cron.d/cias";

pub(super) struct NotificationChecks {
    webhook: MessageSink<WebhookPost>,
}

impl NotificationChecks {
    /// Gives the site of an empty rack a webhook, and listens there.
    pub(super) fn listen(rack: &mut Rack) -> Result<Self> {
        rack.site["notify"]["webhook"] =
            value(format!("http://{LAB_ADDRESS}:{}{WEBHOOK_PATH}", http::PORT));
        Ok(Self {
            webhook: http::listen(rack.net)?,
        })
    }

    /// The cluster's creation and each join are reported once.
    pub(super) fn check_formation(&self, rack: &Rack) -> Result<()> {
        let lines = ["Node      pve-rack-a-", "To do     "];
        let joiners = &NODE_NAMES[1..rack.servers.len()];
        wait_for_mail(
            rack,
            &format!("the cluster {CLUSTER_NAME} was created"),
            &lines,
        )?;
        for name in joiners {
            wait_for_mail(rack, &format!("{name} has joined"), &lines)?;
        }

        for (event, count) in [("founded", 1), ("joined", joiners.len())] {
            let posts = self.wait_for_posts(rack, event, count)?;
            ensure!(posts.len() == count, "found {posts:?}, wanted {count}");
            for post in posts {
                for key in ["node", "role", "reason", "way_out", "time"] {
                    let has_text = post.json()[key]
                        .as_str()
                        .is_some_and(|text| !text.is_empty());
                    ensure!(has_text, "found {post:?}, wanted text for {key}");
                }
            }
        }
        Ok(())
    }

    /// The `master` reports a session that does not begin with a request.
    pub(super) fn check_refusal(
        &self,
        rack: &Rack,
        master: SshNode,
        keys: &IntruderKeys,
    ) -> Result<()> {
        let premature_message = serde_json::to_string(&NodeMessage::Joined)? + "\n";
        let answer = intruder::send_to_enrolment(master, keys, &premature_message)?;
        ensure!(
            answer.contains("before it had asked for one"),
            "found {answer:?}, wanted a refusal"
        );

        let lines = [
            "Node      a connection (newcomer)",
            "Retry     the server asks again",
            "To do     `cias enrol list`",
        ];
        wait_for_mail(rack, "a connection was refused (early)", &lines)?;
        self.wait_for_posts(rack, "refused", 1)?;
        master.assert_output_contains("cat /var/log/cias/enrol.log", "refused (early)")
    }

    /// A node that has joined sends a test message, and reports a failed step.
    pub(super) fn check_messages_of_node(&self, rack: &Rack, index: usize) -> Result<()> {
        let node = &rack.servers[index];
        node.run("cias notify test")?;
        wait_for_mail(rack, "a test of the notifications", &["To do     nothing"])?;
        self.wait_for_posts(rack, "test", 1)?;

        node.run(&format!("rm -f {CRON_TABLE} && mkdir {CRON_TABLE}"))?;
        // While the agent runs the steps, `cias run` ends with another code.
        rack.retry(|| node.run_expecting("cias run", 1, &[]))?;
        let name = node.run("hostname -f")?;
        let lines = [
            &format!("Node      {name} (node)"),
            "Step      keep the gateway's archive",
            "Retry     by the agent",
        ];
        wait_for_mail(
            rack,
            &format!("{name}: keep the gateway's archive failed"),
            &lines,
        )?;
        self.wait_for_posts(rack, "step-failed", 1)?;

        node.run(&format!("rmdir {CRON_TABLE}"))?;
        rack.wait_on(index, "cias run")
    }

    /// Waits for at least so many posts of an `event`, and returns all of them.
    fn wait_for_posts(&self, rack: &Rack, event: &str, count: usize) -> Result<Vec<WebhookPost>> {
        rack.retry(|| {
            let mut posts = self.webhook.received();
            posts.retain(|post| is_post_of_event(post, event));
            ensure!(
                posts.len() >= count,
                "found {:?}, wanted {count} of the event {event}",
                self.webhook.received()
            );
            Ok(posts)
        })
    }
}

fn is_post_of_event(post: &WebhookPost, event: &str) -> bool {
    let json = post.json();
    post.path == WEBHOOK_PATH
        && post.content_type == "application/json"
        && json["event"] == event
        && json["cluster"] == CLUSTER_NAME
}

/// Waits for a node's mail to the administrator. Each of `lines` must begin a line of it.
fn wait_for_mail(rack: &Rack, subject: &str, lines: &[&str]) -> Result<()> {
    let subject = format!("[{CLUSTER_NAME}] {subject}");
    let is_wanted = |mail: &Mail| {
        mail.header("Subject").as_ref() == Some(&subject)
            && mail.from.starts_with("root@pve-")
            && mail.from.ends_with(".example.com")
            && mail.to == [ADMINISTRATOR]
            && lines
                .iter()
                .all(|line| mail.text.contains(&format!("\n{line}")))
    };

    rack.retry(|| {
        let mails = rack.mail_sink.received();
        ensure!(
            mails.iter().any(is_wanted),
            "found no mail {subject:?} with {lines:?} in {mails:#?}"
        );
        Ok(())
    })
}
