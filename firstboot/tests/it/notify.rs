//! Notifications, with a script for sendmail, the real wget, and a recording webhook on loopback.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use cias_host::needs_root;
use serde_json::Value;

use crate::support::network::{TestNetwork, until};
use crate::support::node::{Node, PINNED_FOUNDER};
use crate::support::server::Server;

/// An HTTP request: its request line, its header lines and its body.
struct Request {
    first_line: String,
    head: Vec<String>,
    /// A body that is not JSON is one string.
    body: Value,
}

/// Starts a webhook that answers with each status in turn. Returns its port and its requests.
fn webhook(answers: &'static [&'static str]) -> (u16, Receiver<Request>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let (sender, requests) = channel();
    std::thread::spawn(move || {
        for answer in answers {
            let (stream, _) = listener.accept().unwrap();
            if sender.send(serve(&stream, answer)).is_err() {
                return;
            }
        }
    });
    (port, requests)
}

fn serve(mut stream: &TcpStream, answer: &str) -> Request {
    let mut reader = BufReader::new(stream);
    let mut lines = Vec::new();
    loop {
        let mut line = String::new();
        reader.read_line(&mut line).unwrap();
        match line.trim_end() {
            "" => break,
            line => lines.push(line.to_owned()),
        }
    }
    let length = lines
        .iter()
        .find_map(|line| line.strip_prefix("Content-Length: "))
        .unwrap();
    let mut body = vec![0; length.parse().unwrap()];
    reader.read_exact(&mut body).unwrap();

    // The redirect contains the secret, as one from http to https would.
    let head = format!(
        "HTTP/1.1 {answer}\r\nLocation: http://127.0.0.1/T0KEN\r\nContent-Length: 0\r\nConnection: close\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).unwrap();
    Request {
        first_line: lines.remove(0),
        head: lines,
        body: serde_json::from_slice(&body)
            .unwrap_or_else(|_| String::from_utf8_lossy(&body).into()),
    }
}

/// A founder with a webhook at `port`, and this script as sendmail.
fn founder_with_webhook(port: u16, sendmail: &str) -> Node {
    let hook = format!(
        "[notify]\nmail = \"alarm@example.com\"\nwebhook = \"http://127.0.0.1:{port}/T0KEN\"\n"
    );
    let node = Node::new("fresh-node", &format!("{PINNED_FOUNDER}{hook}"));
    node.stub("sendmail", Some(sendmail));
    node.stub("wget", Some("exec /usr/bin/wget \"$@\""));
    node
}

/// The number of queued mails.
fn queued_mails(node: &Node) -> usize {
    let files = std::fs::read_dir(node.path("var/lib/cias/notify"))
        .into_iter()
        .flatten();
    files
        .filter(|file| {
            file.as_ref()
                .unwrap()
                .path()
                .to_string_lossy()
                .ends_with("-mail.json")
        })
        .count()
}

/// A stand-in that keeps each mail, and logs as postfix does once the relay has given `$answer`.
macro_rules! sendmail {
    ($answer:literal) => {
        concat!(
            "IFS= read -r first; { echo \"$first\"; /bin/cat; } >> $ROOT/mails; /bin/mkdir -p $ROOT/var/log\n",
            "printf 'n postfix/cleanup[6]: A1: message-id=%s\\nn postfix/smtp[7]: A1: to=<a@b.c>, status=%s\\n' ",
            "\"${first#Message-ID: }\" '", $answer, "' >> $ROOT/var/log/mail.log"
        )
    };
}

pub const ACCEPTING_SENDMAIL: &str = sendmail!("sent (250 2.0.0 Ok)");

fn next_request(requests: &Receiver<Request>) -> Request {
    requests.recv_timeout(Duration::from_mins(1)).unwrap()
}

#[test]
fn each_service_gets_the_text_where_it_reads_it() {
    let (port, requests) = webhook(&["200 OK"; 4]);
    let node = founder_with_webhook(port, ACCEPTING_SENDMAIL);
    for (format, parameter, content_type, field) in [
        ("discord", "&wait=true ", "application/json", "/content"),
        ("slack", " ", "application/json", "/text"),
        ("gotify", " ", "application/json", "/message"),
        ("ntfy", "&title=%5b", "text/plain; charset=utf-8", ""),
    ] {
        node.site(&format!(
            "[notify]\nwebhook = 'http://127.0.0.1:{port}/a?b=T0KEN'\nwebhook_format = '{format}'\n"
        ));
        node.assert_exit(0, &["notify", "test"]);

        let Request {
            first_line,
            head,
            body,
        } = next_request(&requests);
        assert!(
            first_line.starts_with(&format!("POST /a?b=T0KEN{parameter}")),
            "{first_line}"
        );
        assert!(head.contains(&format!("Content-Type: {content_type}")));
        let text = body.pointer(field).and_then(Value::as_str).unwrap();
        assert!(
            text.contains("Somebody called `cias notify test`"),
            "{text}"
        );
    }
}

#[test]
fn a_test_notification_is_sent_by_mail_and_webhook() {
    let (port, requests) = webhook(&["204 No Content"]);
    let node = founder_with_webhook(port, ACCEPTING_SENDMAIL);
    let (stdout, _) = node.assert_exit(0, &["notify", "test"]);
    assert_eq!(
        stdout,
        format!(
            "mail to alarm@example.com: taken: 250 2.0.0 Ok\n\
             webhook to http://127.0.0.1:{port}/...: taken\n"
        )
    );

    let request = next_request(&requests);
    assert_eq!(request.first_line, "POST /T0KEN HTTP/1.1");
    assert!(
        request
            .head
            .iter()
            .any(|line| line == "Content-Type: application/json"),
        "{:?}",
        request.head
    );

    let body = request.body;
    assert_eq!(
        (&body["event"], &body["cluster"]),
        (&"test".into(), &"DLLL-CIAS".into())
    );
    assert!(
        body["next_try"].is_null() && body["time"].as_str().unwrap().ends_with('Z'),
        "{body}"
    );

    let mails = node.read("mails");
    assert!(
        mails.contains("\nSubject: [DLLL-CIAS] a test of the notifications\n"),
        "{mails}"
    );
    assert!(
        !node.read("calls").contains("T0KEN"),
        "{}",
        node.read("calls")
    );
    assert!(
        !node.path("var/lib/cias/notify").exists(),
        "nothing is kept"
    );
}

#[test]
fn a_failed_test_notification_names_the_channel_and_whether_a_retry_may_help() {
    for (answer, sendmail, code, reason) in [
        (
            "500 Oops",
            ACCEPTING_SENDMAIL,
            6,
            "the webhook answered 500",
        ),
        (
            "404 Not Found",
            "exit 75",
            1,
            "the webhook answered 404: look whether notify.webhook",
        ),
        (
            "301 Moved",
            ACCEPTING_SENDMAIL,
            6,
            "the webhook answered 301, which leads elsewhere",
        ),
    ] {
        let (port, requests) = webhook(match answer {
            "500 Oops" => &["500 Oops"],
            "404 Not Found" => &["404 Not Found"],
            _ => &["301 Moved"],
        });
        let node = founder_with_webhook(port, sendmail);
        let (stdout, stderr) = node.assert_exit(code, &["notify", "test", "--json"]);
        next_request(&requests);
        let found: Value = serde_json::from_str(&stdout).unwrap();
        let hook = &found["ways"][1];
        assert!(
            hook["reason"].as_str().unwrap().starts_with(reason),
            "{stdout}"
        );
        assert_eq!(
            (&hook["taken"], &hook["later"]),
            (&false.into(), &(code == 6).into()),
            "{stdout}"
        );
        assert_eq!(
            found["ways"][0]["taken"],
            sendmail == ACCEPTING_SENDMAIL,
            "{stdout}"
        );
        assert!(
            stderr.contains("error: not taken by: ") && !(stdout + &stderr).contains("T0KEN"),
            "{stderr}"
        );
    }

    let node = Node::new("fresh-node", "[notify]\nrelay_port = 465\n");
    assert!(
        node.assert_exit(3, &["notify", "test"])
            .1
            .contains("notify.relay_port: found 465, wanted 587")
    );
}

#[test]
fn a_test_mail_has_the_relays_answer_and_only_its_delivery_ends_a_refusal() {
    let node = Node::new("fresh-node", PINNED_FOUNDER);
    node.put("run/cias/status-page/other", "");
    let refusal = node.path("run/cias/status-page/mail-refused");
    for (sendmail, code, wanted) in [
        (
            sendmail!("bounced (553 not your sender)"),
            1,
            "NOT taken: 553 not your sender; set notify.from",
        ),
        (
            sendmail!("deferred (Server certificate not verified)"),
            6,
            "or set notify.relay_fingerprint",
        ),
        (ACCEPTING_SENDMAIL, 0, ": taken: 250 2.0.0 Ok"),
    ] {
        node.stub("sendmail", Some(sendmail));
        let (stdout, _) = node.assert_exit(code, &["notify", "test"]);
        assert!(stdout.contains(wanted), "{stdout}");
        assert_eq!(refusal.exists(), code != 0, "{stdout}");
    }
}

#[test]
fn a_failed_step_is_reported_once_and_an_undelivered_mail_is_queued() {
    let (port, requests) = webhook(&["200 OK"]);
    let node = founder_with_webhook(port, "echo full >&2; exit 75");
    node.stub("hostname", Some("exit 1"));
    for _ in 0..2 {
        node.assert_exit(1, &["run"]);
    }
    let body = next_request(&requests).body;
    assert_eq!(body["event"], "step-failed");
    assert_eq!(body["node"], "pve-rack-a-0-1.example.com");
    assert_eq!(
        (&body["role"], &body["step"]),
        (&"founder".into(), &"name the running system".into())
    );
    assert!(
        body["reason"].as_str().unwrap().contains("`hostname "),
        "{body}"
    );
    assert_eq!(
        body["next_try"],
        "by the agent, after 30 s and then pauses up to 10 minutes"
    );

    let log = node.read("var/log/cias/firstboot.log");
    assert_eq!(
        log.matches("was not sent and is kept: sendmail: exit code 75: full")
            .count(),
        1,
        "{log}"
    );
    assert!(!log.contains("T0KEN"), "{log}");
    assert_eq!(queued_mails(&node), 1);
}

#[test]
fn the_webhooks_url_appears_only_in_the_site_file() {
    let (port, requests) = webhook(&["500 Oops"]);
    let node = founder_with_webhook(port, ACCEPTING_SENDMAIL);
    node.stub("hostname", Some("exit 1"));
    let mut printed = node.assert_exit(1, &["run"]).1;
    next_request(&requests);
    for what in ["status", "plan", "facts"] {
        printed += &node.assert_exit(0, &[what, "--json"]).0;
        printed += &node.assert_exit(0, &[what]).0;
    }

    for file in ["calls", "var/log/cias/firstboot.log"] {
        printed += &node.read(file);
    }
    assert!(
        printed.contains("the webhook answered 500") && !printed.contains("T0KEN"),
        "{printed}"
    );

    let path_if_secret = |(path, text): (PathBuf, String)| text.contains("T0KEN").then_some(path);
    let files: Vec<PathBuf> = node
        .snapshot()
        .into_iter()
        .filter_map(path_if_secret)
        .collect();
    assert_eq!(files, [Path::new("etc/cias/site.toml")]);
}

#[test]
fn the_first_boot_configures_the_relay_in_postfix_once() {
    let relay = "[role]\nfounder = { mac = \"52:54:00:00:00:02\" }\n[notify]\nrelay = \"mail.example.com\"\nrelay_port = 587\nrelay_user = \"cias\"\n";
    let node = Node::new("fresh-node", relay);
    let file = node.path("etc/cias/site.toml");
    let site = std::fs::read_to_string(&file).unwrap();
    let with_password = site.replace(
        "[site.secrets]\n",
        "[site.secrets]\nrelay_password = \"correct-horse9\"\n",
    );
    std::fs::write(&file, with_password).unwrap();
    node.put("usr/sbin/postfix", "");
    let (_, stderr) = node.assert_exit(0, &["run"]);
    assert!(
        stderr.contains(": send mail through the site's relay\n"),
        "{stderr}"
    );
    assert!(
        stderr.contains("libsasl2-modules") && stderr.contains("`service postfix start`"),
        "{stderr}"
    );

    let main = node.read("etc/postfix/main.cf");
    assert!(
        main.contains("relayhost = [mail.example.com]:587\nsmtp_tls_security_level = secure\n"),
        "{main}"
    );
    assert_eq!(
        node.read("etc/postfix/cias-relay"),
        "[mail.example.com]:587 cias:correct-horse9\n"
    );

    let before = node.snapshot();
    node.assert_exit(0, &["run"]);
    node.assert_exit(0, &["run", "--stage", "identity", "--again"]);
    assert_eq!(node.snapshot(), before);
    let printed = node.read("calls")
        + &node.read("var/log/cias/firstboot.log")
        + &node.read("var/lib/cias/journal.json");
    assert!(!printed.contains("correct-horse9"), "{printed}");
}

#[test]
fn the_agent_sends_queued_mails_after_a_restart() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let mut server = Server::new(&mut lan, 1, "");
    server.node.stub("sendmail", Some("exit 75"));
    server.wait_until_settled();
    until("the queued mail about the new cluster", || {
        queued_mails(&server.node) == 1
    });
    server.kill(nix::sys::signal::Signal::SIGKILL);
    std::fs::remove_file(server.node.path("etc/hostname")).unwrap();
    std::fs::create_dir(server.node.path("etc/hostname")).unwrap();
    assert_eq!(server.cias(&["run", "--stage", "identity", "--again"]), 1);
    assert_eq!(queued_mails(&server.node), 2);

    std::fs::remove_dir(server.node.path("etc/hostname")).unwrap();
    std::fs::write(server.node.path("etc/hostname"), "pve-rack-a-0-1\n").unwrap();
    server.start();
    let log = || server.node.read("var/log/cias/agent.log");
    until("a failed attempt", || {
        log().contains("was not sent and is tried again in ")
    });
    server.node.stub("sendmail", Some(ACCEPTING_SENDMAIL));
    until("the mails", || {
        log().matches("was sent after all").count() == 2
    });
    until("an empty queue", || queued_mails(&server.node) == 0);
    let mails = server.node.read("mails");
    assert!(
        mails.contains("the cluster DLLL-CIAS was created\n"),
        "{mails}"
    );
    assert!(mails.contains("write /etc/hostname failed\n"), "{mails}");
}

#[test]
fn a_step_that_hangs_in_a_command_is_named_by_status_doctor_and_one_mail() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let mut server = Server::prepared(&mut lan, 1, "", |node| {
        node.stub("sendmail", Some(ACCEPTING_SENDMAIL));
        node.stub("date", Some("exec /bin/date \"$@\""));
        node.prepend_to_stub("hostname", "until [ -e $ROOT/go ]; do /bin/sleep 0.5; done");
    });
    let node = &server.node;
    let wanted = "it is running `hostname ";
    let printed = |command| String::from_utf8(node.cias(&[command], &[]).stdout).unwrap();

    until("the slow step", || {
        node.read("run/cias/slow-step.json").contains(wanted)
    });
    assert!(printed("status").contains("reason: it is running hostname"));
    let (verbose, _) = node.assert_exit(0, &["status", "--verbose"]);
    assert!(verbose.contains(&format!("reason: {wanted}")), "{verbose}");
    until("the mail", || node.read("mails").contains(wanted));
    assert!(printed("status").contains("overdue: \"name the running system\" is not done after"));

    let doctor = format!(
        "(/usr/bin/env -i {} >{})",
        server.node.line(&["doctor", "--patient"]),
        server.node.path("findings").display()
    );
    let doctor = server.namespace.start(&doctor);
    assert_eq!(server.namespace.reap(doctor), 1);
    let node = &server.node;
    assert!(
        node.read("findings").contains(wanted),
        "{}",
        node.read("findings")
    );

    node.put("go", "");
    server.wait_until_settled();
    until("the end of the wait", || {
        node.json(&["status"])["overdue"].is_null()
    });
    assert_eq!(node.read("mails").matches(" still waits\n").count(), 1);
}
