//! A POST to `notify.webhook`, by wheezy's wget: the node's program links no TLS (ci/deny.toml).
//!
//! The URL is a secret: wget reads it from standard input, and its messages, which contain the URL,
//! go to a file that is read here and removed.

use std::time::Duration;

use cias_host::runner::{Command, Output};
use cias_host::system::System;
use cias_host::{files, logging, outcome};
use cias_state::runtime;

use crate::SendOutcome;
use crate::event::Event;
use crate::webhook_request::WebhookRequest;

/// How long wget waits for a name, a connection or an answer, in seconds.
const WGET_TIMEOUT_SECONDS: u32 = 10;

/// How long the whole call may take.
const POST_TIMEOUT: Duration = Duration::from_secs(25);

/// Posts the event to `url`, in the `format` that `notify.webhook_format` names.
pub(crate) fn post(system: &System, url: &str, format: Option<&str>, event: &Event) -> SendOutcome {
    let request = WebhookRequest::new(url, format, event);
    let (body, wget_log) = temporary_files();
    let result = try_post(system, &request, &body, &wget_log);

    let removals = [&body, &wget_log].map(|name| files::remove(&system.root.path(name)));
    if let Err(error) = outcome::join_errors(removals) {
        logging::record_warning(&format!("{error:#}"));
    }
    result.unwrap_or_else(|error| SendOutcome::TemporaryFailure(format!("{error:#}")))
}

/// The files for the request body and for wget's log, in a directory that does not survive a
/// reboot.
fn temporary_files() -> (String, String) {
    let name = |what: &str| format!("{}/webhook-{}.{what}", runtime::RUN_DIR, std::process::id());
    (name("json"), name("said"))
}

fn try_post(
    system: &System,
    request: &WebhookRequest,
    body: &str,
    wget_log: &str,
) -> anyhow::Result<SendOutcome> {
    let root = &system.root;
    files::create_dir(&root.path(runtime::RUN_DIR), 0o755)?;
    files::write(&root.path(body), &request.body, 0o600)?;
    // Created here with mode 0600, which wget keeps, so that nobody else can read it.
    files::write(&root.path(wget_log), "", 0o600)?;

    let command = Command::new("wget")
        .args(["-i", "-", "-S", "-O", "/dev/null", "-o"])
        .arg(root.path(wget_log).display().to_string())
        .arg(format!("--post-file={}", root.path(body).display()))
        .arg(format!("--header=Content-Type: {}", request.content_type))
        .args([
            "--tries=1",
            "--max-redirect=0",
            "--no-proxy",
            "--no-http-keep-alive",
        ])
        .arg(format!("--timeout={WGET_TIMEOUT_SECONDS}"))
        .stdin(format!("{}\n", request.url))
        .timeout(POST_TIMEOUT);

    let output = system.runner.output(&command);
    match (output, last_http_status(&root.read_text(wget_log)?)) {
        // With a 2xx status it was posted, even if wget then waited in vain for the body.
        (_, Some(200..300)) => Ok(SendOutcome::Accepted),
        (output, status) => Ok(classify_response(&output?, status)),
    }
}

/// The last HTTP status in wget's messages.
fn last_http_status(wget_log: &str) -> Option<u16> {
    wget_log.lines().rev().find_map(|line| {
        let status_line = line.trim_start().strip_prefix("HTTP/")?;
        status_line.split(' ').nth(1)?.parse().ok()
    })
}

/// Decides by wget's exit code and the HTTP status whether a retry may help.
fn classify_response(output: &Output, status: Option<u16>) -> SendOutcome {
    let is_permanent = |status: u16| (400..500).contains(&status) && ![408, 429].contains(&status);
    match (output.code, status) {
        (0, _) => SendOutcome::Accepted,
        (_, Some(status @ 300..400)) => SendOutcome::TemporaryFailure(format!(
            "the webhook answered {status}, which leads elsewhere: name the place that it leads to in notify.webhook, as nothing is posted twice"
        )),
        (_, Some(400)) => SendOutcome::PermanentFailure(
            "the webhook answered 400: check that notify.webhook_format names its service".to_owned(),
        ),
        (_, Some(status)) if is_permanent(status) => SendOutcome::PermanentFailure(format!(
            "the webhook answered {status}: look whether notify.webhook is what its service gave you"
        )),
        (_, Some(status @ 300..)) => SendOutcome::TemporaryFailure(format!("the webhook answered {status}")),
        (4, _) => SendOutcome::TemporaryFailure(
            "cannot reach the webhook's host: its name is unknown, it accepts no connection, or it needs a newer TLS than this node's wget has"
                .to_owned(),
        ),
        (5, _) => SendOutcome::TemporaryFailure(
            "cannot verify the webhook's certificate: check its name and dates, and whether this node knows its authority".to_owned(),
        ),
        (code, _) => SendOutcome::TemporaryFailure(format!("wget ended with exit code {code} and no answer of the webhook")),
    }
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_platform::programs::Fake;
    use cias_site::testing::example_site;

    use super::*;
    use crate::event::LocalNode;

    const URL: &str = "https://alarm.example.com/T0KEN";

    #[test]
    fn the_answer_decides_whether_it_is_tried_again() {
        let output = |code| Output {
            code,
            ..Output::default()
        };
        for (code, said, again) in [
            (8, Some(400), Some(false)),
            (8, Some(404), Some(false)),
            (8, Some(401), Some(false)),
            (8, Some(408), Some(true)),
            (8, Some(429), Some(true)),
            (8, Some(301), Some(true)),
            (8, Some(500), Some(true)),
            (4, None, Some(true)),
            (5, None, Some(true)),
            (0, None, None),
        ] {
            let found = match classify_response(&output(code), said) {
                SendOutcome::Accepted => None,
                SendOutcome::TemporaryFailure(_) => Some(true),
                SendOutcome::PermanentFailure(_) => Some(false),
            };
            assert_eq!(found, again, "{code} {said:?}");
        }
        let said = "  HTTP/1.1 100 Continue\n  HTTP/1.1 404 Not Found\n  X: HTTP/1.1 200\n";
        assert_eq!(
            (
                last_http_status(said),
                last_http_status("failed: Connection refused.\n")
            ),
            (Some(404), None)
        );
    }

    #[test]
    fn a_truncated_success_response_counts_as_accepted() {
        let tree = Tree::from_text("/");
        let root = tree.root();
        let said = root.path(&temporary_files().1);
        let fake = Fake::default().fails("wget", 4, "").does("wget", move || {
            std::fs::write(&said, "  HTTP/1.1 204 No Content\n").unwrap();
        });
        let system = fake.on(root);
        let site = example_site();
        let event = Event::test(
            &site,
            &LocalNode {
                node: "n".into(),
                role: "node".into(),
            },
        );
        assert_eq!(post(&system, URL, None, &event), SendOutcome::Accepted);
    }

    #[test]
    fn the_url_is_in_no_line_no_log_and_no_file() {
        let tree = Tree::from_text("/");
        let root = tree.root();
        let log = cias_host::testing::CapturedLog::start();
        let (body, said) = temporary_files();
        let seen = root.path(&body);
        let told = root.path(&said);
        let fake = Fake::default().fails("wget", 8, "").does("wget", move || {
            let json: serde_json::Value =
                serde_json::from_slice(&std::fs::read(&seen).unwrap()).unwrap();
            assert_eq!(json["event"], "test");
            assert!(files::has_content(
                &seen,
                std::fs::read(&seen).unwrap(),
                0o600
            ));
            std::fs::write(
                &told,
                format!("--2026-- {URL}\n  HTTP/1.1 410 Gone\n  Location: {URL}\n"),
            )
            .unwrap();
        });
        let system = fake.on(root.clone());
        let site = example_site();
        let event = Event::test(
            &site,
            &LocalNode {
                node: "n".into(),
                role: "node".into(),
            },
        );
        let SendOutcome::PermanentFailure(reason) = post(&system, URL, None, &event) else {
            panic!("410 is for good")
        };
        assert!(reason.starts_with("the webhook answered 410: "), "{reason}");
        let lines = fake.lines().join("\n");
        for text in [&lines, &reason, &log.text()] {
            assert!(
                !text.contains("T0KEN") && !text.contains("alarm.example.com"),
                "{text}"
            );
        }
        assert_eq!(
            root.list_dir("/run/cias"),
            Vec::<String>::new(),
            "nothing is left"
        );
    }
}
