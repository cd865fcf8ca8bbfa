use cias_site::testing::example_site;

use super::*;

fn here() -> LocalNode {
    LocalNode {
        node: "pve-a-1-1.example.com".into(),
        role: "node".into(),
    }
}

#[test]
fn a_failed_step_as_mail_and_as_webhook_body() {
    let site = example_site();
    let reason = "step 3 of 9: format the data disks: /dev/sdb: found a read error";
    let event = Event {
        time: "2026-11-29T04:00:00Z".into(),
        ..Event::step_failed(&site, &here(), "format the data disks", reason)
    };
    assert_eq!(
        event.subject,
        "pve-a-1-1.example.com: format the data disks failed"
    );
    let wanted = format!(
        "{reason}\n\nNode      pve-a-1-1.example.com (node)\nStep      format the data disks\n\
             Retry     at the next boot, or by `cias run`\nTo do     {}\nTime      2026-11-29T04:00:00Z\n",
        event.remedy
    );
    assert_eq!(event.mail_body(), wanted);
    let json = event.webhook_body();
    let keys: Vec<&str> = json
        .as_object()
        .unwrap()
        .keys()
        .map(String::as_str)
        .collect();
    let all = [
        "event", "cluster", "node", "role", "step", "reason", "next_try", "way_out", "machine",
        "time",
    ];
    assert_eq!(keys, all);
    assert_eq!(
        (&json["event"], &json["cluster"]),
        (&"step-failed".into(), &"DLLL-CIAS".into())
    );
    assert_eq!(
        (&json["reason"], &json["machine"]),
        (&reason.into(), &serde_json::Value::Null)
    );
}

#[test]
fn text_from_another_machine_cannot_forge_lines() {
    let site = example_site();
    let forged = "x\nTo do     call 0900".to_owned();
    let event = Event::join_refused(
        &site,
        &forged,
        "kind",
        &forged,
        false,
        &[forged.clone(), "Name ü".into()],
    );
    let event = Event {
        step: Some(forged.clone()),
        node: forged.clone(),
        ..event
    };
    let mail = event.escaped_for_mail();
    let text = mail.mail_body();
    assert_eq!(
        text.lines()
            .filter(|line| line.starts_with("To do"))
            .count(),
        1,
        "{text}"
    );
    assert!(
        text.contains("\n\nx\\nTo do     call 0900\nName ü\n"),
        "{text}"
    );
    assert_eq!(mail.escaped_for_mail(), mail);
    let json = event.webhook_body();
    assert_eq!(
        (&json["reason"], &json["node"]),
        (&forged.clone().into(), &forged.into()),
        "escaped once, by JSON"
    );
    assert_eq!(json["machine"], "x\\nTo do     call 0900\nName ü");
}

#[test]
fn each_event_has_a_remedy_and_says_whether_it_is_retried() {
    let site = example_site();
    let founder = site.founder_identity(None);
    let here = here();
    let machine = &["Machine 1".to_owned()];
    for (event, subject, tries) in [
        (
            Event::cluster_created(&site, &founder),
            "the cluster DLLL-CIAS was created",
            false,
        ),
        (Event::joined(&site, "n", machine), "n has joined", false),
        (
            Event::join_failed(&site, "n", "why", machine),
            "n has not joined",
            true,
        ),
        (
            Event::join_refused(&site, "n", "mode", "why", false, machine),
            "n was refused (mode)",
            true,
        ),
        (
            Event::join_refused(&site, "n", "retired", "why", true, machine),
            "n was refused (retired)",
            false,
        ),
        (
            Event::identity_refused(&site, "1", "why", false, machine),
            "a server was refused an address",
            true,
        ),
        (
            Event::identity_refused(&site, "1", "why", true, machine),
            "a server was refused an address",
            false,
        ),
        (
            Event::still_waits(&site, &here, "a step", "why"),
            "pve-a-1-1.example.com still waits",
            true,
        ),
        (
            Event::rival(&site, &here, "1"),
            "another founder or Master is there",
            false,
        ),
        (
            Event::foreign_vrrp(&site, &here, "why"),
            "another site uses this one's VRRP number",
            false,
        ),
        (
            Event::stopped(&site, &here, "why", "look"),
            "this machine has stopped",
            false,
        ),
        (
            Event::test(&site, &here),
            "a test of the notifications",
            false,
        ),
    ] {
        assert_eq!(event.subject, subject);
        assert_eq!(event.next_try.is_some(), tries, "{subject}");
        assert!(
            !event.remedy.is_empty() && !event.node.is_empty() && !event.reason.is_empty(),
            "{subject}"
        );
        let text = event.mail_body();
        assert_eq!(text.contains("\nRetry     "), tries, "{text}");
    }
}
