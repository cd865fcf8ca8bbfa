//! What became of a mail. sendmail only queues it, and one that has bounced leaves postfix's queue
//! like one that was sent, so only the log tells.

use std::time::Duration;

use anyhow::Result;
use cias_host::system::System;
use cias_host::wait::Wait;
use cias_platform::init;

use crate::SendOutcome;

/// Where postfix logs without systemd.
const MAIL_LOG: &str = "/var/log/mail.log";

/// postfix waits 30 s for a connection, and may then try a second address.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(75);

/// One attempt to deliver a mail.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DeliveryAttempt {
    pub(crate) outcome: SendOutcome,
    /// The words with which the mail was accepted.
    pub(crate) answer: Option<String>,
}

impl DeliveryAttempt {
    pub(crate) fn without_answer(outcome: SendOutcome) -> Self {
        Self {
            outcome,
            answer: None,
        }
    }

    /// Parses a line such as `A1: to=<a@b.c>, relay=..., dsn=2.0.0, status=sent (250 Ok)`.
    fn parse(line: &str) -> Option<Self> {
        let (status, answer) = line.split_once(", status=")?.1.split_once(" (")?;
        let answer = answer.strip_suffix(')').unwrap_or(answer).to_owned();
        Some(match status {
            "sent" => Self {
                outcome: SendOutcome::Accepted,
                answer: Some(answer),
            },
            "deferred" => Self::without_answer(SendOutcome::TemporaryFailure(answer)),
            _ => Self::without_answer(SendOutcome::PermanentFailure(answer)),
        })
    }
}

fn read(system: &System) -> Result<String> {
    match init::of(&system.root).print_log() {
        Some(command) => Ok(system.runner.run(&command)?.stdout),
        None => Ok(system.root.try_read_text(MAIL_LOG)?.unwrap_or_default()),
    }
}

/// The outcome of the last mail to `recipient` that postfix is done with; `None` without a log.
pub(crate) fn last_outcome(system: &System, recipient: &str) -> Option<SendOutcome> {
    let recipient = format!("to=<{recipient}>, ");
    let log = read(system).ok()?;
    let lines = log.lines().filter(|line| line.contains(&recipient));
    let mut outcomes = lines.filter_map(|line| Some(DeliveryAttempt::parse(line)?.outcome));
    outcomes.rfind(|outcome| !matches!(outcome, SendOutcome::TemporaryFailure(_)))
}

/// Waits for postfix's first attempt with the mail that has this `message_id`.
pub(crate) fn wait_for_attempt(system: &System, message_id: &str) -> Result<DeliveryAttempt> {
    let attempt = Wait::new(system.runner, ANSWER_TIMEOUT)
        .every(Duration::from_secs(1))
        .until_some(|| Ok(first_attempt(&read(system)?, message_id)))?;

    Ok(attempt.unwrap_or_else(|| {
        DeliveryAttempt::without_answer(SendOutcome::TemporaryFailure(format!(
            "postfix has logged no answer within {} s: look at `mailq` and {}",
            ANSWER_TIMEOUT.as_secs(),
            init::log_advice(&system.root, "postfix")
        )))
    }))
}

/// postfix logs the message id once, with the queue id by which its later lines name the mail.
/// Queue ids are used again, so earlier lines are about other mails.
fn first_attempt(log: &str, message_id: &str) -> Option<DeliveryAttempt> {
    let (before, after) = log.split_once(&format!(": message-id={message_id}"))?;
    let queue_id = before.rsplit(' ').next()?;
    let marker = format!(" {queue_id}: to=<");
    // syslog may not have written all of the last line yet.
    let mut lines = after.lines().filter(|line| line.ends_with(')'));
    DeliveryAttempt::parse(lines.find(|line| line.contains(&marker))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_answer_is_that_to_this_mail_and_to_no_other() {
        let others = "n postfix/smtp[7]: A1: to=<a@b.c>, dsn=2.0.0, status=sent (250 earlier)\n\
                      n postfix/cleanup[6]: A1: message-id=<ours@n>\n\
                      n postfix/smtp[8]: BA1: to=<a@b.c>, dsn=2.0.0, status=sent (250 another)\n\
                      n postfix/smtp[7]: A1: to=<a@b.c>, dsn=5.7.1, status=bounced (host r said: 553";
        assert_eq!(first_attempt(others, "<ours@n>"), None);

        let log = format!("{others} no (in reply to RCPT TO command))\n");
        let answer = "host r said: 553 no (in reply to RCPT TO command)".to_owned();
        let attempt = first_attempt(&log, "<ours@n>").unwrap();
        assert_eq!(attempt.outcome, SendOutcome::PermanentFailure(answer));
        assert_eq!(first_attempt(&log, "<theirs@n>"), None);
    }
}
