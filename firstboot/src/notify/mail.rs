//! Mail by the system's sendmail.

use std::time::Duration;

use super::Sent;
use super::event::Event;
use crate::host::runner::Command;
use crate::host::system::System;
use crate::host::text::{line, lines};
use crate::site::Site;

/// sendmail only queues the mail, which is quick.
const LIMIT: Duration = Duration::from_secs(20);

/// Exit codes that a retry would not change (sysexits.h): usage, data, no such user.
const NEVER: [i32; 3] = [64, 65, 67];

pub fn to(site: &Site) -> &str {
    site.notify.mail.as_ref().unwrap_or(&site.site.mail)
}

/// Sends the event as a mail of the node `from`.
pub fn send(system: &System, site: &Site, from: &str, event: &Event) -> Sent {
    let message = message(site, from, &event.subject, &event.body());
    let command = Command::new("sendmail")
        .args(["-t", "-oi"])
        .stdin(message)
        .limit(LIMIT);

    match system.runner.output(&command) {
        Ok(output) if output.code == 0 => Sent::Taken,
        Ok(output) => {
            let reason = format!(
                "sendmail: exit code {}: {}",
                output.code,
                output.complaint()
            );
            if NEVER.contains(&output.code) {
                Sent::Never(reason)
            } else {
                Sent::Later(reason)
            }
        }
        Err(error) => Sent::Later(format!("{error:#}")),
    }
}

/// The whole mail, as sendmail reads it.
fn message(site: &Site, from: &str, subject: &str, body: &str) -> String {
    format!(
        "From: CIAS <root@{}.{}>\nTo: {}\nSubject: [{}] {}\nAuto-Submitted: auto-generated\nMIME-Version: 1.0\n\
         Content-Type: text/plain; charset=utf-8\nContent-Transfer-Encoding: 8bit\n\n{}\n",
        plain(from),
        plain(&site.site.domain),
        plain(to(site)),
        plain(&site.site.cluster_name),
        plain(subject),
        lines(body.trim_end_matches('\n'))
    )
}

/// Makes `text` safe for a mail header: no line breaks, and no characters that old mail programs
/// would garble.
fn plain(text: &str) -> String {
    line(text)
        .chars()
        .map(|c| if c.is_ascii() { c } else { '?' })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::super::event::Here;
    use super::*;
    use crate::host::system::Sysroot;
    use crate::site::testing::{example_site, example_with};
    use cias_platform::programs::Fake;

    #[test]
    fn a_mail_in_full() {
        let site = example_site();
        let subject = "pve-a-1-1 was refused\r\nBcc: everybody@example.org";
        let found = message(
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
        assert!(message(&elsewhere, "a", "b", "c").contains("\nTo: watch@example.com\n"));
    }

    #[test]
    fn what_is_wrong_with_the_mail_itself_is_not_tried_again() {
        let site = example_site();
        let event = Event::test(
            &site,
            &Here {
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
                    Sent::Later(reason)
                } else {
                    Sent::Never(reason)
                }
            );
            assert_eq!(fake.lines(), ["sendmail -t -oi"]);
        }
    }
}
