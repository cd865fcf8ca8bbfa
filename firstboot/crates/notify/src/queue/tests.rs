use cias_host::runner::Output;
use cias_host::testing::Tree;
use cias_platform::programs::Fake;
use cias_site::testing::{example_site, example_with};

use super::*;
use crate::local_node;

const WEBHOOK_SETTINGS: &str = "[notify]\nwebhook = \"http://10.0.0.9/T0KEN\"\n";

fn event(site: &Site, root: &Sysroot, reason: &str) -> Event {
    Event::step_failed(site, &local_node(root), "a step", reason)
}

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

#[test]
fn the_backoff_grows_and_sent_messages_leave_the_queue() {
    let tree = Tree::from_text("/etc/hostname = n\n");
    let site = example_site();
    let fails = Fake::default().fails("sendmail", 75, "no");
    let system = fails.on(tree.root());
    for reason in ["one", "two"] {
        enqueue(
            &system,
            NotifyChannel::Mail,
            "n",
            &event(&site, &system.root, reason),
            unix_now(),
        )
        .unwrap();
    }
    let mut sender = QueueSender::new(1);
    let tries: Vec<u64> = (0..20_000)
        .filter(|at| {
            let before = fails.lines().len();
            sender.retry_due_at(&system, &site, seconds(*at));
            fails.lines().len() > before
        })
        .collect();
    // Only the first of them is tried: the second would not go either.
    assert_eq!(fails.lines().len(), tries.len());
    assert_eq!(
        tries,
        [
            0, 30, 90, 210, 450, 930, 1890, 3810, 7410, 11010, 14610, 18210
        ]
    );
    let takes = Fake::default();
    let system = takes.on(tree.root());
    sender.retry_due_at(&system, &site, seconds(18_300));
    assert!(takes.lines().is_empty(), "its pause is not over");
    // After a boot no pause is known.
    QueueSender::new(1).retry_due_at(&system, &site, seconds(0));
    assert_eq!(takes.lines().len(), 2);
    assert_eq!(queued_files(&system.root), [""; 0]);
}

#[test]
fn each_channel_backs_off_on_its_own() {
    let tree = Tree::from_text("/etc/hostname = n\n");
    let site = example_with(WEBHOOK_SETTINGS);
    let fake = Fake::default().fails("wget", 4, "");
    let system = fake.on(tree.root());
    for channel in [NotifyChannel::Webhook, NotifyChannel::Mail] {
        enqueue(
            &system,
            channel,
            "n",
            &event(&site, &system.root, "why"),
            unix_now(),
        )
        .unwrap();
    }
    let mut sender = QueueSender::new(1);
    sender.record_failure(NotifyChannel::Webhook);
    sender.retry_due_at(&system, &site, seconds(1));
    assert_eq!(
        fake.lines(),
        ["sendmail -t -oi"],
        "the webhook has failed a moment ago"
    );
    sender.retry_due_at(&system, &site, seconds(31));
    assert!(fake.lines().len() == 2 && fake.lines()[1].starts_with("wget "));
    assert_eq!(queued_files(&system.root).len(), 1);
}

#[test]
fn the_queue_is_bounded_in_size_and_age_and_drops_permanent_failures() {
    let tree = Tree::from_text("/etc/hostname = n\n");
    let log = cias_host::testing::CapturedLog::start();
    let site = example_with(WEBHOOK_SETTINGS);
    let fake = Fake::default().fails("sendmail", 65, "no such address");
    let system = fake.on(tree.root());
    let count = u64::try_from(MAX_QUEUED_MESSAGES).unwrap() + 3;
    for number in 0..count {
        let event = event(&site, &system.root, "why");
        enqueue(
            &system,
            NotifyChannel::Mail,
            "n",
            &event,
            unix_now() - count + number,
        )
        .unwrap();
    }
    assert_eq!(queued_files(&system.root).len(), MAX_QUEUED_MESSAGES);
    let text = log.text();
    assert_eq!(
        text.matches("is dropped: 100 wait in /var/lib/cias/notify")
            .count(),
        3,
        "{text}"
    );
    QueueSender::new(1).retry_due_at(&system, &site, seconds(0));
    assert!(
        queued_files(&system.root).is_empty(),
        "no such address: for good"
    );
    assert_eq!(fake.lines().len(), MAX_QUEUED_MESSAGES);

    enqueue(
        &system,
        NotifyChannel::Webhook,
        "n",
        &event(&site, &system.root, "old"),
        unix_now() - MAX_AGE_SECONDS - 60,
    )
    .unwrap();
    // Kept while the clock was still in 1970: its age is unknown, so it is sent.
    enqueue(
        &system,
        NotifyChannel::Webhook,
        "n",
        &event(&site, &system.root, "early"),
        60,
    )
    .unwrap();
    std::fs::write(system.root.path(&format!("{QUEUE_DIR}/1-mail.json")), "{").unwrap();
    QueueSender::new(1).retry_due_at(&system, &site, seconds(0));
    let lines = fake.lines();
    assert!(
        lines.len() == MAX_QUEUED_MESSAGES + 1 && lines[MAX_QUEUED_MESSAGES].starts_with("wget "),
        "{lines:?}"
    );
    assert_eq!(queued_files(&system.root), [""; 0]);
    let text = log.text();
    assert!(
        text.contains("is dropped: it waited for 3 days") && !text.contains("T0KEN"),
        "{text}"
    );
}

#[test]
fn a_queued_message_is_private_to_root_and_holds_no_url() {
    use std::os::unix::fs::PermissionsExt;
    let tree = Tree::from_text("/etc/hostname = n\n");
    let fake = Fake::default();
    let site = example_with(WEBHOOK_SETTINGS);
    let system = fake.on(tree.root());
    enqueue(
        &system,
        NotifyChannel::Webhook,
        "n",
        &event(&site, &system.root, "why"),
        unix_now(),
    )
    .unwrap();
    let file = system.root.path(&queued_files(&system.root)[0]);
    assert_eq!(
        std::fs::metadata(&file).unwrap().permissions().mode() & 0o777,
        0o600
    );
    assert_eq!(
        std::fs::metadata(file.parent().unwrap())
            .unwrap()
            .permissions()
            .mode()
            & 0o777,
        0o700
    );
    assert!(!std::fs::read_to_string(file).unwrap().contains("10.0.0.9"));
    let without = example_site();
    QueueSender::new(1).retry_due_at(&system, &without, seconds(0));
    assert!(
        queued_files(&system.root).is_empty() && fake.lines().is_empty(),
        "the site has no webhook any more"
    );
}

#[test]
fn a_message_whose_file_cannot_be_removed_is_sent_once_and_keeps_no_other_waiting() {
    let tree = Tree::from_text("/etc/hostname = n\n");
    let root = tree.root();
    let site = example_site();
    for since in [unix_now() - 1, unix_now()] {
        let fake = Fake::default();
        let system = fake.on(root.clone());
        enqueue(
            &system,
            NotifyChannel::Mail,
            "n",
            &event(&site, &root, "why"),
            since,
        )
        .unwrap();
    }
    let file = root.path(&queued_files(&root)[0]);
    let kept = std::fs::read(&file).unwrap();
    // A directory in its place makes the removal fail.
    let in_the_way = file.clone();
    let fake = Fake::default().answers("sendmail", move |_| {
        if in_the_way.is_file() {
            std::fs::remove_file(&in_the_way).unwrap();
            std::fs::create_dir(&in_the_way).unwrap();
        }
        Output::default()
    });
    let system = fake.on(root.clone());
    let mut sender = QueueSender::new(1);
    sender.retry_due_at(&system, &site, seconds(0));
    assert_eq!((fake.lines().len(), queued_files(&root).len()), (2, 1));
    std::fs::remove_dir(&file).unwrap();
    std::fs::write(&file, kept).unwrap();
    sender.retry_due_at(&system, &site, seconds(60));
    assert_eq!((fake.lines().len(), queued_files(&root).len()), (2, 0));
}
