//! Mail by the system's sendmail.

use std::time::Duration;

use anyhow::Result;
use cias_host::runner::Command;
use cias_host::system::System;
use cias_host::text::{line, lines};
use cias_host::{hex, random};
use cias_site::Site;

use crate::SendOutcome;
use crate::event::Event;
use crate::mail_log::{self, DeliveryAttempt};

/// sendmail only queues the mail, which is quick.
const SENDMAIL_TIMEOUT: Duration = Duration::from_secs(20);

/// Exit codes that a retry would not change (sysexits.h): usage, data, no such user.
const PERMANENT_EXIT_CODES: [i32; 3] = [64, 65, 67];

pub fn recipient(site: &Site) -> &str {
    site.notify.mail.as_ref().unwrap_or(&site.site.mail)
}

/// Sends the event as a mail of the node `from`.
pub(crate) fn send(system: &System, site: &Site, from: &str, event: &Event) -> SendOutcome {
    let message = format_mail(site, from, &event.subject, &event.mail_body());
    submit(system, message)
}

/// Like [`send`], but waits for the answer of the relay, or of the recipient's server.
pub(crate) fn deliver(
    system: &System,
    site: &Site,
    from: &str,
    event: &Event,
) -> Result<DeliveryAttempt> {
    let unique = hex::encode(random::bytes::<12>()?);
    let id = format!("<{unique}@{}>", header_value(&site.site.domain));
    let message = format_mail(site, from, &event.subject, &event.mail_body());
    match submit(system, format!("Message-ID: {id}\n{message}")) {
        SendOutcome::Accepted => mail_log::wait_for_attempt(system, &id),
        outcome => Ok(DeliveryAttempt::without_answer(outcome)),
    }
}

fn submit(system: &System, message: String) -> SendOutcome {
    let command = Command::new("sendmail")
        .args(["-t", "-oi"])
        .stdin(message)
        .timeout(SENDMAIL_TIMEOUT);

    match system.runner.output(&command) {
        Ok(output) if output.code == 0 => SendOutcome::Accepted,
        Ok(output) => {
            let reason = format!(
                "sendmail: exit code {}: {}",
                output.code,
                output.stderr_summary()
            );
            if PERMANENT_EXIT_CODES.contains(&output.code) {
                SendOutcome::PermanentFailure(reason)
            } else {
                SendOutcome::TemporaryFailure(reason)
            }
        }
        Err(error) => SendOutcome::TemporaryFailure(format!("{error:#}")),
    }
}

/// The whole mail, as sendmail reads it.
fn format_mail(site: &Site, from: &str, subject: &str, body: &str) -> String {
    format!(
        "From: CIAS <root@{}.{}>\nTo: {}\nSubject: [{}] {}\nAuto-Submitted: auto-generated\nMIME-Version: 1.0\n\
         Content-Type: text/plain; charset=utf-8\nContent-Transfer-Encoding: 8bit\n\n{}\n",
        header_value(from),
        header_value(&site.site.domain),
        header_value(recipient(site)),
        header_value(&site.site.cluster_name),
        header_value(subject),
        lines(body.trim_end_matches('\n'))
    )
}

/// Makes `text` safe for a mail header: no line breaks, and no characters that old mail programs
/// would garble.
fn header_value(text: &str) -> String {
    line(text)
        .chars()
        .map(|c| if c.is_ascii() { c } else { '?' })
        .collect()
}

#[cfg(test)]
mod tests {
    use cias_host::system::Sysroot;
    use cias_platform::programs::Fake;
    use cias_site::testing::{example_site, example_with};

    use super::*;
    use crate::event::LocalNode;

    #[test]
    fn a_mail_in_full() {
        let site = example_site();
        let subject = "pve-a-1-1 was refused\r\nBcc: everybody@example.org";
        let found = format_mail(
            &site,
            "pve-a-0-1",
            subject,
            "It said \u{1b}[2Jthis.\n.\nWay out: ü",
        );
        let wanted = "From: CIAS <root@pve-a-0-1.example.com>\nTo: admin@example.com\n\
                      Subject: [DLLL-CIAS] pve-a-1-1 was refused\\r\\nBcc: everybody@example.org\nAuto-Submitted: auto-generated\n\
                      MIME-Version: 1.0\nContent-Type: text/plain; charset=utf-8\nContent-Transfer-Encoding: 8bit\n\n\
                      It said \\u{1b}[2Jthis.\n.\nWay out: ü\n";
        assert_eq!(found, wanted);
        let elsewhere = example_with("[notify]\nmail = \"watch@example.com\"\n");
        assert!(format_mail(&elsewhere, "a", "b", "c").contains("\nTo: watch@example.com\n"));
    }

    #[test]
    fn permanent_sendmail_errors_are_not_retried() {
        let site = example_site();
        let event = Event::test(
            &site,
            &LocalNode {
                node: "n".into(),
                role: "node".into(),
            },
        );
        for (code, again) in [
            (75, true),
            (69, true),
            (127, true),
            (65, false),
            (67, false),
        ] {
            let fake = Fake::default().fails("sendmail", code, "queue full");
            let system = fake.on(Sysroot::new("/nowhere"));
            let sent = send(&system, &site, "n", &event);
            let reason = format!("sendmail: exit code {code}: queue full");
            assert_eq!(
                sent,
                if again {
                    SendOutcome::TemporaryFailure(reason)
                } else {
                    SendOutcome::PermanentFailure(reason)
                }
            );
            assert_eq!(fake.lines(), ["sendmail -t -oi"]);
        }
    }
}
