use super::*;
use crate::host::runner::Output;
use crate::notify::here;
use crate::site::testing::{example_site, example_with};
use crate::tree::Tree;
use cias_platform::programs::Fake;

const HOOK: &str = "[notify]\nwebhook = \"http://10.0.0.9/T0KEN\"\n";

fn event(site: &Site, root: &Sysroot, reason: &str) -> Event {
    Event::step_failed(site, &here(root), "a step", reason)
}

fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

#[test]
fn the_pauses_grow_and_what_is_taken_is_gone() {
    let tree = Tree::from_text("/etc/hostname = n\n");
    let site = example_site();
    let fails = Fake::default().fails("sendmail", 75, "no");
    let system = fails.on(tree.root());
    for reason in ["one", "two"] {
        keep(
            &system,
            Way::Mail,
            "n",
            &event(&site, &system.root, reason),
            unix_now(),
        )
        .unwrap();
    }
    let mut sender = Courier::new(1);
    let tries: Vec<u64> = (0..20_000)
        .filter(|at| {
            let before = fails.lines().len();
            sender.pass_at(&system, &site, seconds(*at));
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
    sender.pass_at(&system, &site, seconds(18_300));
    assert!(takes.lines().is_empty(), "its pause is not over");
    // After a boot no pause is known.
    Courier::new(1).pass_at(&system, &site, seconds(0));
    assert_eq!(takes.lines().len(), 2);
    assert!(names(&system.root).is_empty());
}

#[test]
fn each_way_rests_on_its_own() {
    let tree = Tree::from_text("/etc/hostname = n\n");
    let site = example_with(HOOK);
    let fake = Fake::default().fails("wget", 4, "");
    let system = fake.on(tree.root());
    for way in [Way::Webhook, Way::Mail] {
        keep(
            &system,
            way,
            "n",
            &event(&site, &system.root, "why"),
            unix_now(),
        )
        .unwrap();
    }
    let mut sender = Courier::new(1);
    sender.failed(Way::Webhook);
    sender.pass_at(&system, &site, seconds(1));
    assert_eq!(
        fake.lines(),
        ["sendmail -t -oi"],
        "the webhook has failed a moment ago"
    );
    sender.pass_at(&system, &site, seconds(31));
    assert!(fake.lines().len() == 2 && fake.lines()[1].starts_with("wget "));
    assert_eq!(names(&system.root).len(), 1);
}

#[test]
fn it_is_bounded_in_count_and_in_age_and_what_is_refused_for_good_is_dropped() {
    let tree = Tree::from_text("/etc/hostname = n\n");
    let log = cias_host::testing::CapturedLog::start();
    let site = example_with(HOOK);
    let fake = Fake::default().fails("sendmail", 65, "no such address");
    let system = fake.on(tree.root());
    let count = u64::try_from(MOST).unwrap() + 3;
    for number in 0..count {
        let event = event(&site, &system.root, "why");
        keep(&system, Way::Mail, "n", &event, unix_now() - count + number).unwrap();
    }
    assert_eq!(names(&system.root).len(), MOST);
    let text = log.text();
    assert_eq!(
        text.matches("is dropped: 100 wait in /var/lib/cias/notify")
            .count(),
        3,
        "{text}"
    );
    Courier::new(1).pass_at(&system, &site, seconds(0));
    assert!(names(&system.root).is_empty(), "no such address: for good");
    assert_eq!(fake.lines().len(), MOST);

    keep(
        &system,
        Way::Webhook,
        "n",
        &event(&site, &system.root, "old"),
        unix_now() - AGE - 60,
    )
    .unwrap();
    // Kept while the clock was still in 1970: its age is unknown, so it is sent.
    keep(
        &system,
        Way::Webhook,
        "n",
        &event(&site, &system.root, "early"),
        60,
    )
    .unwrap();
    std::fs::write(system.root.path(&path("1-mail.json")), "{").unwrap();
    Courier::new(1).pass_at(&system, &site, seconds(0));
    let lines = fake.lines();
    assert!(
        lines.len() == MOST + 1 && lines[MOST].starts_with("wget "),
        "{lines:?}"
    );
    assert!(names(&system.root).is_empty());
    let text = log.text();
    assert!(
        text.contains("is dropped: it waited for 3 days") && !text.contains("T0KEN"),
        "{text}"
    );
}

#[test]
fn a_kept_message_is_roots_alone_and_holds_no_url() {
    use std::os::unix::fs::PermissionsExt;
    let tree = Tree::from_text("/etc/hostname = n\n");
    let fake = Fake::default();
    let site = example_with(HOOK);
    let system = fake.on(tree.root());
    keep(
        &system,
        Way::Webhook,
        "n",
        &event(&site, &system.root, "why"),
        unix_now(),
    )
    .unwrap();
    let file = system.root.path(&path(&names(&system.root)[0]));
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
    Courier::new(1).pass_at(&system, &without, seconds(0));
    assert!(
        names(&system.root).is_empty() && fake.lines().is_empty(),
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
        keep(&system, Way::Mail, "n", &event(&site, &root, "why"), since).unwrap();
    }
    let file = root.path(&path(&names(&root)[0]));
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
    let mut sender = Courier::new(1);
    sender.pass_at(&system, &site, seconds(0));
    assert_eq!((fake.lines().len(), names(&root).len()), (2, 1));
    std::fs::remove_dir(&file).unwrap();
    std::fs::write(&file, kept).unwrap();
    sender.pass_at(&system, &site, seconds(60));
    assert_eq!((fake.lines().len(), names(&root).len()), (2, 0));
}
