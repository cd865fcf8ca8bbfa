//! What the tables show.

use std::fmt::Write;

use cias_host::needs_root;

use super::browser::Browser;
use super::{gateway_with_page, logged_in, page_log};
use crate::gateway::EXAMPLE;
use crate::gateway::world::ADMIN;

#[test]
fn the_tables_show_ports_notes_expiry_backends_and_leases() {
    needs_root!();
    let text = format!("{EXAMPLE}[[vm]]\nvmid = 102\nenable = false\n");
    let world = gateway_with_page(&text, "");
    let alice = logged_in(&world, "alice");

    let page = alice.get("/vms?check=1");
    for (id, words) in [
        ("101", "10.0.1.1 52:54:00:00:01:01 Up"),
        ("101", "ssh 10122"),
        ("102", "Disabled"),
        ("205", "Up exp-rdp-2014.example.com"),
        ("205", "bob Expired 2015-01-01"),
        ("10501", "on 192.168.56.105"),
    ] {
        assert!(page.row(id).contains(words), "{}", page.row(id));
    }
    let nas = alice.get("/nas").row("nas-master-rack-c-1-1");
    assert!(nas.contains("nas1.example.com admin only"), "{nas}");

    let html = page.html.replace("&#x2f;", "/");
    for link in [
        "http://www.example.com/",
        "https://192.168.56.104:10143/",
        "mailto:bob@example.com",
    ] {
        assert!(html.contains(&format!("href=\"{link}\"")), "{link}");
    }

    world.end(world.read("/run/web-vm205.pid").trim());
    let page = alice.get("/vms?check=1&show=expired");
    page.shows(200, "1–1 of 1");
    assert!(page.row("205").contains("Down"));

    let preview = |vmid: &str| alice.get(&format!("/vms/preview?vmid={vmid}"));
    preview("10203").shows(
        200,
        "10.10.2.3 Block of ports 20300–20399 on 192.168.56.105",
    );
    preview("7101")
        .shows(200, "ssh 10122")
        .shows(200, "external.vm.7 has no WAN address");
    preview("600").shows(200, "a digit from 1 to 5");

    let dhcp = "ip link set eth0 address 52:54:00:00:02:05; busybox udhcpc -f -q -n -t 30 -T 1 -i eth0 -s /bin/true";
    world.on("stranger", dhcp).ok();
    alice
        .get("/leases")
        .shows(200, "10.0.2.5 52:54:00:00:02:05")
        .shows(200, "VM 205");
    alice
        .get("/leases?q=10.0.1.1")
        .shows(200, "No lease matches");
}

#[test]
fn a_long_table_is_paged_and_searched() {
    needs_root!();
    let mut text = EXAMPLE.to_owned();
    for number in (1..=120).rev() {
        let entry = format!("domain = 'r{number:03}.example.com'\nurl = 'http://example.org'");
        let parity = if number % 2 == 0 { "Even" } else { "Odd" };
        writeln!(
            text,
            "[[redirect]]\n{entry}\nmeta.description = 'Course {parity}'"
        )
        .unwrap();
    }
    let world = gateway_with_page(&text, "");
    let alice = logged_in(&world, "alice");

    let first = alice.get("/redirects");
    first.shows(200, "1–50 of 122");
    assert_eq!(first.html.matches("<tr data-id=").count(), 50);
    let last = alice.get(&first.link("page-last"));
    last.shows(200, "101–122 of 122")
        .shows(200, "r120.example.com");
    alice.get("/redirects?page=99").shows(200, "101–122 of 122");

    let found = alice.get("/redirects?q=even+COURSE");
    let second = alice.get(&found.link("page-next"));
    second
        .shows(200, "51–60 of 60")
        .shows(200, "r102.example.com");

    for query in ["10.0.2.5", "bob%40example", "20589", "syslog"] {
        let page = alice.get(&format!("/vms?q={query}"));
        page.shows(200, "1–1 of 1").shows(200, "exp-rdp-2014");
    }
    alice.get("/vms?q=nobody").shows(200, "No VM matches");
}

#[test]
fn hostile_text_stays_text_and_every_response_has_the_security_policy() {
    needs_root!();
    let world = gateway_with_page(EXAMPLE, "");
    let alice = logged_in(&world, "alice");
    let hostile = "\"'></textarea><evil x=\"\"\">{{ 7 * 7 }}\\";
    let note = format!("{hostile}\n[[vm]]\nvmid = 103");
    let typed = [
        ("meta.contact", hostile),
        ("meta.description", &note),
        ("meta.os", hostile),
        (
            "meta.files",
            "javascript:alert(1)\nhttp://example.org/\"><evil>",
        ),
    ];

    let saved = alice.save("/vms/edit?id=101", &typed);
    assert!(saved.row("101").contains(hostile), "{}", saved.row("101"));
    let reopened = alice.get("/vms/edit?id=101");
    for (name, value) in typed {
        assert_eq!(reopened.form("entry-form").value(name), Some(value));
    }
    alice.get("/vms").shows(200, "1–3 of 3");

    let query = "%22%3E%3Cevil%3E";
    let mut pages = vec![
        saved,
        reopened,
        alice.save("/vms/add", &[("vmid", hostile), ("domain", hostile)]),
        Browser::new(&world, ADMIN).log_in(&format!("{hostile}\nforged line"), "wrong"),
    ];
    for target in [
        "/",
        "/vms/remove?id=101",
        "/versions/show?number=2",
        "/versions/rollback?number=1",
        &format!("/vms?q={query}&show={query}&page={query}"),
        &format!("/vms/edit?id={query}"),
        &format!("/vms/add?mac={query}"),
        &format!("/leases?q={query}"),
        &format!("/login?next=/{query}"),
        "/missing",
        "/assets/admin.js",
    ] {
        pages.push(alice.get(target));
    }

    for page in pages {
        assert!((200..500).contains(&page.status), "{page:?}");
        for forbidden in [
            "<evil",
            "href=\"javascript",
            "<script>",
            " style=",
            "src=\"http",
        ] {
            assert!(!page.html.contains(forbidden), "{forbidden}: {page:?}");
        }

        for header in [
            "content-security-policy: default-src 'none';",
            "frame-ancestors 'none'",
            "no-store",
        ] {
            assert!(page.headers.contains(header), "{header}: {page:?}");
        }
        assert!(!page.headers.contains("unsafe-"));
    }
    assert!(!page_log(&world).contains("forged line"));
}
