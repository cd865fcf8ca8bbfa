//! Whether this node's mails and webhook calls leave it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::Result;
use cias_host::clock;
use cias_host::runner::Command;
use cias_host::system::System;
use cias_notify::{NotifyChannel, backlog};

use super::{Check, Outcome, ProbedNode, warning};

/// From this age of its queue on, postfix retries about as often by itself.
const FLUSH_PERIOD: Duration = Duration::from_hours(1);

#[derive(Default)]
pub(super) struct Queues {
    last_waiting: BTreeMap<NotifyChannel, BTreeSet<String>>,
    /// Monotonic times.
    mail_stuck_since: Option<Duration>,
    next_flush: Duration,
}

impl Check for Queues {
    fn run(&mut self, system: &System, node: &ProbedNode) -> Result<Outcome> {
        let mut problems = Vec::new();
        for channel in NotifyChannel::configured(&node.site) {
            let waiting = backlog::waiting_messages(&system.root, channel)?;
            let before = self.last_waiting.insert(channel, waiting.clone());
            let is_stuck = !waiting.is_disjoint(before.as_ref().unwrap_or(&waiting));

            let name = channel.as_str();
            if is_stuck {
                let message = format!(
                    "alarms by {name} are stuck: {} cannot leave this node",
                    waiting.len()
                );
                problems.push(warning(name, message).with_command(match channel {
                    NotifyChannel::Mail => "mailq",
                    NotifyChannel::Webhook => "cias notify test",
                }));
            } else if backlog::was_refused(&system.root, channel) {
                let message = format!("the last alarm by {name} was refused");
                problems.push(warning(name, message).with_command("cias notify test"));
            }

            if channel == NotifyChannel::Mail {
                self.hurry_postfix(system, is_stuck);
            }
        }
        Ok(Some(problems))
    }
}

impl Queues {
    /// After a brief fault of the network, postfix would hold the alarms about it for five minutes
    /// or more. The pause between two flushes is a quarter of the time that mail has been stuck.
    fn hurry_postfix(&mut self, system: &System, is_stuck: bool) {
        if !is_stuck {
            self.mail_stuck_since = None;
            self.next_flush = Duration::ZERO;
            return;
        }

        let now = clock::monotonic();
        let stuck_for = now.saturating_sub(*self.mail_stuck_since.get_or_insert(now));
        if now >= self.next_flush && stuck_for < FLUSH_PERIOD {
            self.next_flush = now + stuck_for / 4;
            // A postfix that is down cannot flush, and its mail is reported as stuck.
            let _ = system.runner.output(
                &Command::new("postqueue")
                    .arg("-f")
                    .timeout(Duration::from_secs(5)),
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_platform::programs::Fake;

    use super::super::example_node;
    use super::*;

    #[test]
    fn mail_is_stuck_if_the_same_one_waits_twice_or_was_refused() {
        let mut queues = Queues::default();
        for (file, is_problem) in [
            ("/var/lib/cias/notify/told.json", false),
            ("/var/spool/postfix/active/A1", false),
            ("/var/spool/postfix/active/B2", false),
            ("/var/spool/postfix/deferred/B/B2", true),
            ("/var/lib/cias/notify/1-mail.json", false),
            ("/var/lib/cias/notify/1-mail.json", true),
            ("/run/cias/status-page/mail-refused", true),
        ] {
            let tree = Tree::from_text(&format!("{file} = x\n"));
            let runner = Fake::default();
            let outcome = queues.run(&System::new(tree.root(), &runner), &example_node());
            assert_eq!(
                outcome.unwrap().unwrap().len(),
                usize::from(is_problem),
                "{file}"
            );
        }
    }
}
