//! `cias notify test`: sends one message on every channel that the site has.

use anyhow::Result;
use serde::Serialize;

use super::{Event, Sent, Way, here, host, mail, stamped};
use crate::host::outcome::Class;
use crate::host::system::{Sysroot, System};
use crate::host::text::write_line;
use crate::site::values::host_of;
use crate::site::{Site, installed};

#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Tested {
    pub ways: Vec<Tried>,
}

/// The result for one channel.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Tried {
    pub way: Way,
    /// The mail address, or the webhook's host without the rest of its URL.
    pub to: String,
    pub taken: bool,
    /// May a retry succeed?
    pub later: bool,
    /// Why the message was not accepted.
    pub reason: Option<String>,
}

/// Sends the test message. A failed one is not queued: a test that arrives tomorrow proves nothing.
pub fn test(root: &Sysroot) -> Result<Tested> {
    let site = installed::load(root)?;
    let _muted = cias_host::logging::mute();
    let runner = cias_platform::programs::runner();
    let system = System::new(root.clone(), &runner);
    Ok(send(&system, &site))
}

fn send(system: &System, site: &Site) -> Tested {
    let event = stamped(Event::test(site, &here(&system.root)));
    let from = host(&system.root);

    let mut results = Vec::new();
    for channel in Way::all(site) {
        let to = match channel {
            Way::Mail => mail::to(site).to_owned(),
            Way::Webhook => host_of(site.notify.webhook.as_deref().unwrap_or_default()),
        };
        let Some(outcome) = channel.send(system, site, &from, &event) else {
            continue;
        };
        results.push(Tried {
            way: channel,
            to,
            taken: outcome == Sent::Taken,
            later: matches!(outcome, Sent::Later(_)),
            reason: match outcome {
                Sent::Taken => None,
                Sent::Later(reason) | Sent::Never(reason) => Some(reason),
            },
        });
    }
    Tested { ways: results }
}

impl Tested {
    /// Fails unless every channel accepted the message. The class is `TryLater` only if a retry may
    /// help on every channel that failed.
    pub fn judge(&self) -> Result<()> {
        let failed: Vec<&Tried> = self.ways.iter().filter(|result| !result.taken).collect();
        if failed.is_empty() {
            return Ok(());
        }

        let class = if failed.iter().all(|result| result.later) {
            Class::TryLater
        } else {
            Class::Failed
        };
        let names: Vec<&str> = failed.iter().map(|result| result.way.word()).collect();
        Err(class.error(format!("not taken by: {}", names.join(", "))))
    }

    /// The report as text.
    pub fn show(&self) -> String {
        let mut text = String::new();
        for Tried {
            way,
            to,
            taken,
            reason,
            ..
        } in &self.ways
        {
            let what = match (taken, way, reason) {
                (true, Way::Mail, _) => {
                    "taken by sendmail; `mailq` shows whether it has left this node".to_owned()
                }
                (true, Way::Webhook, _) => "taken".to_owned(),
                (false, _, reason) => {
                    format!("NOT taken: {}", reason.as_deref().unwrap_or_default())
                }
            };
            // Writing to a string cannot fail.
            let _ = write_line(&mut text, format_args!("{} to {to}: {what}", way.word()));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::site::testing::example_with;
    use crate::tree::Tree;
    use cias_platform::programs::Fake;

    #[test]
    fn each_way_says_what_became_of_it_and_the_worst_decides() {
        let tree = Tree::from_text("/etc/hostname = n\n");
        let site = example_with("[notify]\nwebhook = \"http://u:pw@10.0.0.9/T0KEN\"\n");
        let later = Fake::default()
            .fails("sendmail", 75, "queue full")
            .fails("wget", 4, "");
        for (fake, class) in [
            (Fake::default(), None),
            (later, Some(Class::TryLater)),
            (
                Fake::default()
                    .fails("sendmail", 65, "no")
                    .fails("wget", 4, ""),
                Some(Class::Failed),
            ),
        ] {
            let tested = send(&fake.on(tree.root()), &site);
            assert_eq!(tested.judge().err().map(|error| Class::of(&error)), class);
            let shown = tested.show() + &serde_json::to_string(&tested).unwrap();
            assert!(
                shown.contains("mail to admin@example.com: ")
                    && shown.contains("http://10.0.0.9/...")
            );
            assert!(!shown.contains("T0KEN") && !shown.contains("pw"), "{shown}");
            assert_eq!(shown.contains("NOT taken: "), class.is_some());
        }
        assert!(!tree.root().has("/var/lib/cias/notify"), "nothing is kept");
    }
}
