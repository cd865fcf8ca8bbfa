//! `cias gateway apply`, `rollback` and `run` in an appliance that has no Master.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use cias_host::needs_root;

use super::world::{ADMIN, INTERNET, MASTER, NODE, VM101, World};
use super::{EXAMPLE, example_with};

/// The example, with the additional name `new` and port 10107 for guest 101.
pub fn newer() -> String {
    example_with(
        "aliases = [\"www.example.com\"]",
        "aliases = ['www.example.com', 'new.example.com']\nports = [{ name = 'new', ext = 7, int = 22 }]",
    )
}

/// Whether [`newer`] is in force. Asserts that DNS, proxy, firewall and the file agree.
#[track_caller]
pub fn is_newer(world: &World) -> bool {
    let answers = [
        !world.lookup("new.example.com").is_empty(),
        world
            .page(INTERNET, "new.example.com")
            .starts_with("vm101 "),
        world
            .gate("nft list map ip cias ports_admin")
            .ok()
            .contains(" 10107 "),
        world
            .read("/etc/cias-router/router.toml")
            .contains("new.example.com"),
    ];
    assert!(answers.iter().all(|one| *one == answers[0]), "{answers:?}");
    assert!(
        world
            .page(INTERNET, "www.example.com")
            .starts_with("vm101 ")
    );
    answers[0]
}

/// Shadows `program` by a script that runs `first` and then the real program.
pub fn wrap(world: &World, program: &str, first: &str) {
    let file = format!("/usr/local/sbin/{program}");
    world.write(
        "/run/stand-in",
        &format!("#!/bin/sh\n{first}\nexec /usr/sbin/{program} \"$@\"\n"),
    );
    world.gate(&format!("install -D /run/stand-in {file}")).ok();
}

#[test]
fn open_sessions_survive_a_change_but_not_the_blacklist() {
    needs_root!();
    let world = World::with(EXAMPLE);
    // This web server answers only once /run/go exists, so the request spans the change.
    world.start("vm101", "socat TCP4-LISTEN:81,fork 'SYSTEM:touch /run/asked; while [ ! -e /run/go ]; do sleep 0.1; done; /run/web late'");
    world.wait_for_listeners("vm101", "81");
    let slow = "[[vm]]\nvmid = 102\ndomain = 'slow.example.com'\nport = 81\n";
    world.on("vm101", "ip address add 10.0.1.2/8 dev eth0").ok();
    world.apply(&format!("{EXAMPLE}{slow}")).ok();
    std::thread::scope(|scope| {
        let page = scope.spawn(|| world.page(INTERNET, "slow.example.com"));
        let connect = scope.spawn(|| {
            world.enter("outside");
            TcpStream::connect("192.168.56.104:10122").unwrap()
        });
        let mut session = connect.join().unwrap();
        let mut lines = BufReader::new(session.try_clone().unwrap()).lines();
        assert!(lines.next().unwrap().unwrap().starts_with("vm101 22"));

        world.until("the request", || world.path("/run/asked").exists());
        world.apply(&newer()).ok();
        assert!(is_newer(&world));

        world.write("/run/go", "");
        assert!(page.join().unwrap().starts_with("late / "));
        writeln!(session, "still here").unwrap();
        assert_eq!(lines.next().unwrap().unwrap(), "still here");

        world
            .apply(&example_with("198.51.100.66/32", "192.168.56.1"))
            .ok();
        session
            .set_read_timeout(Some(std::time::Duration::from_millis(700)))
            .unwrap();
        writeln!(session, "no more").unwrap();
        assert!(lines.next().unwrap().is_err());
    });
}

#[test]
fn a_file_with_findings_or_one_that_a_program_refuses_changes_nothing() {
    needs_root!();
    let world = World::with(EXAMPLE);
    world
        .apply(&newer().replace("vmid = 205", "vmid = 200"))
        .fails(3, "vm.vmid: found 200");

    world
        .apply(&newer().replace("wan0", "wan7"))
        .fails(1, "no NIC wan7");

    world
        .apply(&newer().replace("\"appliance\"", "\"zentyal3\""))
        .fails(3, "site.mode");

    for (program, file) in [
        ("nft", "nftables.conf"),
        ("haproxy", "haproxy.cfg"),
        ("dnsmasq", "dnsmasq.conf"),
    ] {
        wrap(
            &world,
            program,
            &format!("echo broken line >>/etc/cias-router/rendered/b/{file}"),
        );
        world
            .apply(&newer())
            .fails(1, &format!("nothing was changed: `{program} "));
        world.gate(&format!("rm /usr/local/sbin/{program}")).ok();
    }
    assert!(!is_newer(&world));
    assert_eq!(world.apply(&newer()).ok(), "version 2 is in force");
    assert!(is_newer(&world));
}

#[test]
fn a_version_that_fails_after_the_switch_is_rolled_back_with_its_addresses() {
    needs_root!();
    let world = World::with(EXAMPLE);
    let other = world.start("gate", "socat TCP4-LISTEN:8080,fork /dev/null");
    world.wait_for_listeners("gate", "8080");
    let text = newer()
        .replace("[proxy]", "[proxy]\nhttp_port = 8080")
        .replace("192.168.56.102", "192.168.56.112");
    world
        .apply(&text)
        .fails(1, "version 2 failed, and version 1 is in force again");
    assert!(!is_newer(&world));
    assert!(
        world
            .greeting(ADMIN, "192.168.56.102:10222")
            .starts_with("node 22")
    );
    assert!(!world.gate("ip -4 address").ok().contains("192.168.56.112"));

    world.end(&other);
    world.apply(&text).ok();
    assert!(
        world
            .curl(
                INTERNET,
                "-H 'Host: new.example.com' http://192.168.56.112:8080/"
            )
            .starts_with("vm101 ")
    );
    assert_eq!(
        world.greeting(NODE, "203.0.113.1:7"),
        "outside 7 from 192.168.56.112"
    );
}

#[test]
fn after_a_kill_at_any_point_the_old_or_the_new_version_is_complete() {
    needs_root!();
    let world = World::with(EXAMPLE);
    world.write("/run/true.toml", &newer());
    world.write("/run/false.toml", EXAMPLE);
    world
        .gate("CIAS_FAILPOINT_LIST=/run/points cias gateway apply /run/true.toml")
        .ok();
    let points = world.read("/run/points");

    // Each skipped point leaves the same state as the point before it.
    let is_worth_testing = |name: &str| {
        let is_one_of_many = name.contains("/rendered/") && !name.contains("haproxy.cfg");
        name.ends_with(" after") && !name.starts_with("mkdir") && !is_one_of_many
    };
    let mut was_newer = true;
    let mut outcomes = std::collections::BTreeSet::new();
    for (number, name) in (1..)
        .zip(points.lines())
        .filter(|(_, name)| is_worth_testing(name))
    {
        let killed = world.gate(&format!(
            "CIAS_FAILPOINT='#{number}' cias gateway apply /run/{}.toml",
            !was_newer
        ));
        assert_eq!(killed.code, 137, "{name}: {killed:?}");

        let service = world.start("gate", "cias gateway run");
        world.until(name, || world.path("/run/cias-router/whole").exists());
        world.end(&service);
        let now = is_newer(&world);
        outcomes.insert(now == was_newer);
        was_newer = now;
    }
    assert_eq!(outcomes.len(), 2, "{points}");
}

#[test]
fn the_service_is_closed_without_a_file_and_restores_the_last_one_after_a_boot_or_crash() {
    needs_root!();
    let world = World::new();
    world.gate("ip link set lan0 up").ok();
    let ssh = world.sshd();
    let service = world.start("gate", "cias gateway run");
    world.until("the first address", || {
        world
            .read("/run/gate.log")
            .contains("waiting at 10.0.0.254")
    });
    assert!(
        world
            .on(
                "founder",
                &format!("{} cias gateway status --json", ssh(MASTER.1))
            )
            .ok()
            .contains("\"version\": 0")
    );
    assert!(world.is_closed(VM101, "10.0.0.254:22"));

    world.gate("cias gateway run").fails(6, "runs already");
    world.apply(&newer().replace("tls = \"dir\"", "")).ok();
    let pid_of = |name: &str| {
        world
            .read(&format!("/run/cias-router/{name}.pid"))
            .trim()
            .to_owned()
    };
    let has_applied = |times| {
        world
            .read("/run/gate.log")
            .matches("version 1 is in force")
            .count()
            == times
    };
    world.end(&pid_of("dnsmasq"));
    world.until("dnsmasq", || has_applied(1));
    assert!(is_newer(&world));

    for pid in [service, pid_of("haproxy"), pid_of("dnsmasq")] {
        world.end(&pid);
    }

    world
        .gate(
            "rm -r /run/cias-router; nft flush ruleset; ip address flush dev lan0; ip address flush dev wan0",
        )
        .ok();
    assert!(world.is_closed(INTERNET, "192.168.56.104:80"));

    world.start("gate", "cias gateway run");
    world.until("the boot", || has_applied(2));
    assert!(is_newer(&world));
}

#[test]
fn ten_versions_are_kept_and_each_rollback_goes_back_one_more() {
    needs_root!();
    let world = World::with(EXAMPLE);
    world
        .gate("cias gateway rollback")
        .fails(3, "no version before 1");

    world
        .gate("for last in $(seq 2 11); do cias gateway dns add n$last.example.com --ip 192.0.2.$last; done")
        .ok();
    let listed = world.gate("cias gateway versions").ok();
    assert!(
        listed.lines().count() == 10 && listed.starts_with("2  "),
        "{listed}"
    );

    world
        .gate("cias gateway rollback 1")
        .fails(3, "no version 1");
    assert_eq!(
        world
            .gate("cias gateway rollback; cias gateway rollback")
            .ok(),
        "version 12 is in force\nversion 13 is in force"
    );
    assert_eq!(
        (
            world.lookup("n9.example.com"),
            world.lookup("n10.example.com")
        ),
        ("192.0.2.9".into(), String::new())
    );

    world.gate("cias gateway rollback 11").ok();
    assert_eq!(world.lookup("n11.example.com"), "192.0.2.11");
}

#[test]
fn a_machine_that_is_no_gateway_keeps_its_network() {
    needs_root!();
    let world = World::new();
    world
        .gate("mkdir -p /run/tree/etc/cias-router; mv /etc/cias-router/appliance /run/tree/etc/cias-router")
        .ok();
    world
        .apply(EXAMPLE)
        .fails(3, "there is no version of router.toml");

    for line in [
        "gateway run",
        "gateway adopt",
        "--root /run/tree gateway run",
    ] {
        world
            .gate(&format!("cias {line}"))
            .fails(5, "this is not the gateway VM");
    }

    world
        .gate("/opt/cias/dev_clean.sh")
        .fails(1, "ERROR this is not the gateway VM");
    assert_eq!(
        world
            .gate("nft list ruleset; ip -4 address show dev lan0")
            .ok(),
        ""
    );
}

#[test]
fn all_495_guests_of_ten_addresses_have_their_ports_and_names() {
    needs_root!();
    let addresses: Vec<String> = (1..=9)
        .map(|index| format!("{index} = '192.168.56.{}'", 200 + index))
        .collect();
    let mut text = example_with("vm = { ", &format!("vm = {{ {}, ", addresses.join(", ")));
    for vmid in (1000..11_000)
        .filter(|vmid| cias_gateway::numbers::Vmid::new(*vmid).is_some() && *vmid != 10_501)
    {
        text.push_str(
            &[
                "[[vm]]\nvmid = ",
                &format!("{vmid}\ndomain = 'g{vmid}.example.com'\n"),
            ]
            .concat(),
        );
    }

    let world = World::with(&text);
    world
        .on("vm101", "ip address add 10.9.5.99/8 dev eth0")
        .ok();
    assert!(
        world
            .greeting(ADMIN, "192.168.56.209:59922")
            .starts_with("vm101 22")
    );
    assert!(
        world
            .page(INTERNET, "g9599.example.com")
            .starts_with("vm101 ")
    );
    assert_eq!(world.lookup("g9599.example.com"), "192.168.56.209");
    assert!(world.is_closed(ADMIN, "192.168.56.209:59989"));
}

#[test]
fn the_wan_has_no_jumbo_frames_and_keeps_a_lower_mtu() {
    needs_root!();
    for (inherited, wanted) in [(9000, "mtu 1500 "), (1492, "mtu 1492 ")] {
        let world = World::new();
        world
            .gate(&format!("ip link set wan0 mtu {inherited}"))
            .ok();
        world.apply(EXAMPLE).ok();
        let link = world.gate("ip link show wan0").ok();
        assert!(link.contains(wanted), "{link}");
    }
}
