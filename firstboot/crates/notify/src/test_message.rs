//! `cias notify test`: sends one message on every channel that the site has.

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::system::{Sysroot, System};
use cias_host::text::line;
use cias_site::values::redacted_url;
use cias_site::{Site, installed};
use serde::Serialize;

use crate::mail_log::DeliveryAttempt;
use crate::{
    Event, NotifyChannel, SendOutcome, backlog, host_name, local_node, mail, with_timestamp,
};

#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct NotifyTestReport {
    #[serde(rename = "ways")]
    pub channels: Vec<ChannelResult>,
}

/// The result for one channel.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct ChannelResult {
    #[serde(rename = "way")]
    pub channel: NotifyChannel,
    /// The mail address, or the webhook's host without the rest of its URL.
    pub(crate) to: String,
    #[serde(rename = "taken")]
    pub accepted: bool,
    /// May a retry succeed?
    #[serde(rename = "later")]
    pub is_temporary: bool,
    /// Why the message was not accepted.
    pub(crate) reason: Option<String>,
    /// The words with which a mail was accepted.
    pub(crate) answer: Option<String>,
}

impl ChannelResult {
    fn new(channel: NotifyChannel, to: String, attempt: DeliveryAttempt) -> Self {
        Self {
            channel,
            to,
            accepted: attempt.outcome == SendOutcome::Accepted,
            is_temporary: matches!(attempt.outcome, SendOutcome::TemporaryFailure(_)),
            reason: attempt.outcome.into_failure(),
            answer: attempt.answer,
        }
    }
}

/// Sends the test message. We do not queue a failed one: a test that arrives tomorrow proves nothing.
pub fn send_test_message(root: &Sysroot) -> Result<NotifyTestReport> {
    let site = installed::load(root)?;
    log::info!("sending, and waiting for the mail server's answer");
    let _muted = cias_host::logging::mute();
    let runner = cias_platform::programs::runner();
    let system = System::new(root.clone(), &runner);
    send_on_all_channels(&system, &site)
}

fn send_on_all_channels(system: &System, site: &Site) -> Result<NotifyTestReport> {
    let event = with_timestamp(Event::test(site, &local_node(&system.root)));
    let from = host_name(&system.root);

    let attempt = mail::deliver(system, site, &from, &event.escaped_for_mail())?;
    backlog::record_outcome(&system.root, NotifyChannel::Mail, &attempt.outcome);
    let to = mail::recipient(site).to_owned();
    let mut channels = vec![ChannelResult::new(NotifyChannel::Mail, to, attempt)];

    let webhook = NotifyChannel::Webhook;
    if let Some(url) = &site.notify.webhook
        && let Some(outcome) = webhook.send(system, site, &from, &event)
    {
        let attempt = DeliveryAttempt::without_answer(outcome);
        channels.push(ChannelResult::new(webhook, redacted_url(url), attempt));
    }
    Ok(NotifyTestReport { channels })
}

/// The key of the site that may cure a mail's failure.
fn remedy(reason: &str) -> &'static str {
    let reason = reason.to_ascii_lowercase();
    if reason.contains("certificate") {
        "; set notify.relay to the name in the relay's certificate, or set notify.relay_fingerprint"
    } else if reason.contains("sender") {
        "; set notify.from to an address that the relay accepts"
    } else {
        ""
    }
}

impl NotifyTestReport {
    /// Fails unless every channel accepted the message. The class is `TryLater` only if a retry may
    /// help on every channel that failed.
    pub fn ensure_all_accepted(&self) -> Result<()> {
        let failed: Vec<&ChannelResult> = self
            .channels
            .iter()
            .filter(|result| !result.accepted)
            .collect();
        if failed.is_empty() {
            return Ok(());
        }

        let class = if failed.iter().all(|result| result.is_temporary) {
            ErrorClass::TryLater
        } else {
            ErrorClass::Failed
        };
        let names: Vec<&str> = failed
            .iter()
            .map(|result| result.channel.as_str())
            .collect();
        Err(class.error(format!("not taken by: {}", names.join(", "))))
    }

    /// The report as text.
    pub fn to_text(&self) -> String {
        let mut text = String::new();
        for result in &self.channels {
            let outcome = match (&result.reason, &result.answer) {
                (Some(reason), _) if result.channel == NotifyChannel::Mail => {
                    format!("NOT taken: {reason}{}", remedy(reason))
                }
                (Some(reason), _) => format!("NOT taken: {reason}"),
                (None, Some(answer)) => format!("taken: {answer}"),
                (None, None) => "taken".to_owned(),
            };
            let channel = result.channel.as_str();
            text += &line(&format!("{channel} to {}: {outcome}", result.to));
            text.push('\n');
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_platform::programs::Fake;
    use cias_site::testing::example_with;

    use super::*;

    #[test]
    fn each_channel_is_reported_and_the_worst_outcome_decides() {
        let tree = Tree::from_text("/etc/hostname = n\n");
        let site = example_with("[notify]\nwebhook = \"http://u:pw@10.0.0.9/T0KEN\"\n");
        let later = Fake::default()
            .fails("sendmail", 75, "queue full")
            .fails("wget", 4, "");
        for (fake, class) in [
            (Fake::default(), Some(ErrorClass::TryLater)),
            (later, Some(ErrorClass::TryLater)),
            (
                Fake::default()
                    .fails("sendmail", 65, "no")
                    .fails("wget", 4, ""),
                Some(ErrorClass::Failed),
            ),
        ] {
            let tested = send_on_all_channels(&fake.on(tree.root()), &site).unwrap();
            assert_eq!(
                tested
                    .ensure_all_accepted()
                    .err()
                    .map(|error| ErrorClass::of(&error)),
                class
            );
            let shown = tested.to_text() + &serde_json::to_string(&tested).unwrap();
            assert!(
                shown.contains("mail to admin@example.com: ")
                    && shown.contains("http://10.0.0.9/...")
            );
            assert!(!shown.contains("T0KEN") && !shown.contains("pw"), "{shown}");
            assert_eq!(shown.contains("NOT taken: "), class.is_some());
        }
        assert!(
            !tree.root().exists("/var/lib/cias/notify"),
            "nothing is kept"
        );
    }
}
