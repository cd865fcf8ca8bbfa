//! The reverse proxy: names, levels, redirects, certificates.

use std::collections::BTreeSet;

use cias_host::needs_root;

use super::world::{ADMIN, BLACKLISTED, Client, INTERNET, NODE, VM205, WORKPLACE, World};
use super::{EXAMPLE, example_with};

const FAR: [&str; 8] = [
    "203.0.113.1",
    "203.0.113.2",
    "203.0.113.3",
    "203.0.113.4",
    "203.0.113.5",
    "203.0.113.6",
    "203.0.113.7",
    "203.0.113.8",
];

fn is_error_page(page: &str) -> bool {
    page.contains("<title>Example Cloud</title>") && page.ends_with(" 503")
}

#[test]
fn a_known_name_reaches_its_guest_and_an_unknown_one_the_error_page() {
    needs_root!();
    let world = World::shared();
    let asked = "-H 'Host: exp-rdp-2014.example.com' -H 'X-Forwarded-For: 10.1.1.1' 'http://192.168.56.104/x?y'";
    assert_eq!(
        world.curl(INTERNET, asked),
        "vm205 /x?y 203.0.113.1 http from 10.0.0.254 200"
    );
    let page = world.page(INTERNET, "other.example.com");
    assert!(
        is_error_page(&page) && page.contains("<p>Service &lt;not&gt; reachable</p>"),
        "{page}"
    );
}

#[test]
fn names_match_regardless_of_case_port_and_final_dot_but_not_by_prefix() {
    needs_root!();
    let world = World::shared();
    for name in ["WWW.Example.COM", "www.example.com:80", "www.example.com."] {
        assert!(world.page(INTERNET, name).starts_with("vm101 "), "{name}");
    }
    for name in ["www.example.com.example.org", "a.www.example.com"] {
        assert!(is_error_page(&world.page(INTERNET, name)), "{name}");
    }
}

#[test]
fn requests_on_one_connection_each_reach_their_own_guest() {
    needs_root!();
    let names = [
        "www.example.com",
        "exp-rdp-2014.example.com",
        "nas1.example.com",
    ];
    let urls = names.map(|name| format!("http://{name}/")).join(" ");
    let pages = World::shared().curl(
        INTERNET,
        &format!("--connect-to ::192.168.56.104:80 {urls}"),
    );
    assert!(
        pages.starts_with("vm101 ") && pages.contains(" 200vm205 ") && pages.ends_with(" 403"),
        "{pages}"
    );
}

#[test]
fn clients_of_a_shared_name_stick_to_one_guest_and_avoid_a_dead_one() {
    needs_root!();
    let world = World::with(EXAMPLE);
    let guests = || {
        let guest = |client: Client| {
            let page = world.page(client, "public-web-2014.example.com");
            page.split(' ').next().unwrap().to_owned()
        };
        FAR.map(|from| guest(("outside", from)))
    };
    let first = guests();
    assert_eq!(
        BTreeSet::from(first.clone()),
        ["vm101".to_owned(), "vm10501".to_owned()].into()
    );
    world.gate("cias gateway vm add 102").ok();
    assert_eq!(guests(), first);
    world.end(world.read("/run/web-vm101.pid").trim());
    assert_eq!(guests(), ["vm10501"; 8]);
    assert!(is_error_page(&world.page(INTERNET, "www.example.com")));
}

#[test]
fn a_nodes_page_is_fetched_by_tls_for_administrators_only() {
    needs_root!();
    let world = World::shared();
    world.certificate("/run/node.pem", "node");
    world.start(
        "node",
        "socat OPENSSL-LISTEN:8006,fork,reuseaddr,cert=/run/node.pem,verify=0 'EXEC:/run/web node'",
    );
    world.wait_for_listeners("node", "8006");
    for client in [ADMIN, NODE] {
        assert!(
            world
                .page(client, "pve2.example.com")
                .starts_with("node / "),
            "{client:?}"
        );
    }
    for client in [INTERNET, WORKPLACE] {
        assert!(
            world.page(client, "pve2.example.com").ends_with(" 403"),
            "{client:?}"
        );
    }
}

#[test]
fn a_shared_name_gets_the_strictest_access_level_of_its_guests() {
    needs_root!();
    let world = World::with(&example_with(
        "vmid = 10501",
        "vmid = 10501\nlevel = \"workplace\"",
    ));
    for (client, status) in [(WORKPLACE, " 200"), (ADMIN, " 200"), (INTERNET, " 403")] {
        assert!(
            world
                .page(client, "public-web-2014.example.com")
                .ends_with(status),
            "{client:?}"
        );
    }
    assert!(world.page(INTERNET, "www.example.com").ends_with(" 200"));
}

#[test]
fn https_uses_the_given_certificate_or_a_self_signed_one_or_is_closed() {
    needs_root!();
    let world = World::with(EXAMPLE);
    let trusting = "--cacert /etc/cias-router/certs/site.pem --connect-to ::192.168.56.104:443 https://www.example.com/";
    assert_eq!(
        world.curl(INTERNET, trusting),
        "vm101 / 203.0.113.1 https from 10.0.0.254 200"
    );
    let subject = || {
        let shown = "openssl s_client -connect 192.168.56.104:443 2>/dev/null | openssl x509 -noout -subject";
        world.on("outside", shown).ok().replace(' ', "")
    };
    world.certificate("/etc/cias-router/certs/site.pem", "renewed.example.com");
    assert!(world.apply(EXAMPLE).ok().starts_with("nothing to change"));
    assert_eq!(subject(), "subject=CN=renewed.example.com");
    world
        .apply(&example_with("tls = \"dir\"", "tls = \"selfsigned\""))
        .ok();
    assert_eq!(subject(), "subject=CN=cias-router");
    world.gate("rm /etc/cias-router/certs/*").ok();
    world
        .apply(EXAMPLE)
        .fails(0, "certs of the gateway is empty");
    assert_eq!(subject(), "subject=CN=cias-router");
    assert_eq!(
        world
            .gate("stat -c %a /etc/cias-router/selfsigned.pem")
            .ok(),
        "600"
    );
    world.apply(&example_with("tls = \"dir\"", "")).ok();
    assert!(world.is_closed(INTERNET, "192.168.56.104:443"));
}

#[test]
fn a_guest_reaches_a_public_name_from_the_lan_and_the_blacklist_reaches_none() {
    needs_root!();
    let world = World::shared();
    assert!(
        world
            .page(VM205, "www.example.com")
            .starts_with("vm101 / 10.0.2.5 ")
    );
    assert!(world.is_closed(BLACKLISTED, "192.168.56.104:80"));
}

fn redirect(world: &World, name: &str) -> String {
    world.curl(
        INTERNET,
        &format!("-w '%{{http_code}} %{{redirect_url}}' -H 'Host: {name}' 'http://192.168.56.102/a/b?c=d'"),
    )
}

#[test]
fn a_redirect_keeps_the_path_unless_its_url_has_one() {
    needs_root!();
    let world = World::shared();
    assert_eq!(
        redirect(world, "old.example.com"),
        "302 https://www.example.org/a/b?c=d"
    );
    assert_eq!(
        redirect(world, "go.example.com"),
        "302 http://www.example.com/start"
    );
}

#[test]
fn special_characters_in_urls_and_the_longest_error_page_are_served_literally() {
    needs_root!();
    let url = "https://www.example.org/%5Bsrc%5D/%[src]/$HOME?a=b|c#top";
    let page = format!(
        "title = '{}'\nmessage = '{}'\nhome = 'http://a.example/{}'",
        "\"".repeat(100),
        "\"".repeat(1000),
        "&".repeat(480)
    );
    let text = example_with(
        "title = \"Example Cloud\"\nmessage = \"Service <not> reachable\"",
        &page,
    );
    let world = World::with(&format!(
        "{text}[[redirect]]\ndomain = 'odd.example.com'\nurl = '{url}'\ncode = 308\n"
    ));
    let head = world.curl(
        INTERNET,
        "-I -H 'Host: odd.example.com' http://192.168.56.102/a",
    );
    assert!(
        head.contains(&format!("location: {url}\r")) && head.ends_with(" 308"),
        "{head}"
    );
    assert_eq!(
        world
            .page(INTERNET, "none.example.com")
            .matches("&quot;")
            .count(),
        1200
    );
}
