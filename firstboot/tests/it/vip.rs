//! The Master's addresses on a founder with a running agent and a real keepalived.

use cias_host::needs_root;
use nix::sys::signal::{Signal, kill};

use crate::support::network::{Namespace, TestNetwork, wait_or_report};
use crate::support::server::Server;

const SITE: &str = "[role]\npriority = 50\n[network]\nwan_address = \"192.168.56.101/24\"\nwan_gateway = \"192.168.56.1\"\n";

/// Stand-ins for the network scripts, which recreate the bridge.
const IFUP: &str = "ip=/sbin/ip; $ip link add vmbr0 type bridge forward_delay 0 mcast_snooping 0 && $ip link set bond0 master vmbr0 && \
                    $ip link set vmbr0 up && $ip addr add 10.254.0.1/8 dev vmbr0";
const IFDOWN: &str = "/sbin/ip link del vmbr0; true";

/// Stand-in for the init script. It starts a keepalived whose files and `/proc` entry are below the
/// node's root.
const SERVICE: &str = r#"
if [ "$1" = keepalived ]; then
    PATH=/usr/sbin:/usr/bin:/sbin:/bin
    run=$ROOT/run
    case "$2" in
    start)
        sed "s|/usr/sbin/cias-firstboot|PROGRAM --root $ROOT|" "$ROOT/etc/keepalived/keepalived.conf" >"$run/conf"
        keepalived -n -l -D -P -f "$run/conf" -p "$run/keepalived.pid" -r "$run/vrrp.pid" >/dev/null 2>>"$run/log" &
        ln -sfn "/proc/$!" "$ROOT/proc/$!"
        ;;
    reload) kill -HUP "$(cat "$run/keepalived.pid")" ;;
    esac
    exit
fi"#;

/// A founder that has the Master's addresses.
fn master(lan: &mut TestNetwork) -> Server {
    let mut server = Server::new(lan, 1, SITE);
    let node = &server.node;
    node.put("usr/sbin/keepalived", "");
    for (name, script) in [
        ("ifup", IFUP),
        ("ifdown", IFDOWN),
        ("ip", "exec /sbin/ip \"$@\""),
    ] {
        node.stub(name, Some(script));
    }

    node.prepend_to_stub(
        "service",
        &SERVICE.replace("PROGRAM", env!("CARGO_BIN_EXE_cias-firstboot")),
    );
    wait_for_addresses(&mut server, "at first");
    server
}

/// Waits until the server has the Master's addresses and the WAN routes.
fn wait_for_addresses(server: &mut Server, when: &str) {
    let logs = [
        "run/log",
        "var/log/cias/agent.log",
        "var/log/cias/keepalived.log",
        "stderr",
    ];
    let paths = logs.map(|log| server.node.path(log));
    let describe = || {
        let read = |path| std::fs::read_to_string(path).unwrap_or_default();
        format!(
            "the Master's addresses {when}:\n{}",
            paths.iter().map(read).collect::<Vec<_>>().join("\n")
        )
    };
    wait_or_report(describe, || {
        let found = server.namespace.run(
            "{ ip -o -4 addr show; ip rule show; ip route show table 7322; } 2>&1 | tr '\\n' ';'",
        );
        let wanted = [
            "10.254.0.254/32",
            "192.168.56.101/24",
            "from 192.168.56.101",
            "default via 192.168.56.1",
        ];
        wanted.iter().all(|part| found.contains(part)).then_some(())
    });
}

#[test]
fn the_masters_addresses_return_after_the_bridge_is_recreated_and_after_a_crash() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let mut server = master(&mut lan);
    server.namespace.run(&format!("{IFDOWN}; {IFUP}"));
    wait_for_addresses(&mut server, "on the new bridge");

    let pid = server.node.read("run/keepalived.pid");
    server.namespace.run(&format!("kill -9 {}", pid.trim()));
    wait_or_report(
        || "another keepalived".to_owned(),
        || {
            let now = server.node.read("run/keepalived.pid");
            (!now.is_empty() && now != pid).then_some(())
        },
    );
    wait_for_addresses(&mut server, "after the crash");
    server.namespace.run(&format!(
        "kill {}",
        server.node.read("run/keepalived.pid").trim()
    ));
}

#[test]
fn another_site_with_the_same_vrrp_id_is_shown_and_mailed() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let server = Server::new(&mut lan, 1, "[network]\nvrid = 51\n");
    server.node.stub("ifup", Some(IFUP));
    server
        .node
        .stub("sendmail", Some("/bin/cat >> $ROOT/mails"));
    server.wait_until_settled();
    assert_eq!(server.published()["vrrp"], serde_json::Value::Null);

    let mut other = Namespace::new();
    lan.plug(other.id(), "eth0");
    other.run("ip link set eth0 up && ip addr add 10.7.0.9/8 dev eth0");
    let conf = server.node.path("run/other.conf");
    let text = "vrrp_instance OTHER {\n state MASTER\n interface eth0\n virtual_router_id 51\n priority 9\n advert_int 1\n \
                authentication {\n auth_type PASS\n auth_pass another\n }\n virtual_ipaddress {\n 10.7.0.254/32\n }\n}\n";
    std::fs::write(&conf, text).unwrap();
    let at = |name: &str| {
        server
            .node
            .path(&format!("run/other.{name}"))
            .display()
            .to_string()
    };
    let keepalived = other.start(&format!(
        "exec keepalived -n -P -f {} -p {} -r {}",
        conf.display(),
        at("pid"),
        at("vrrp")
    ));
    server.wait_for("the other site", |published| {
        published["vrrp"].as_str().is_some_and(|printed| {
            printed.starts_with(
                "10.7.0.9 sends VRRP messages with this site's number 51 and another password",
            )
        })
    });
    wait_or_report(
        || format!("the mail in {}", server.node.read("mails")),
        || {
            server
                .node
                .read("mails")
                .contains("another site uses this one's VRRP number")
                .then_some(())
        },
    );
    assert!(
        server
            .node
            .assert_exit(0, &["status"])
            .0
            .contains("10.7.0.9 sends VRRP messages")
    );

    kill(keepalived, Signal::SIGTERM).unwrap();
    other.reap(keepalived);
}

/// The journal of a run that has done everything that does not need the VIP.
const WAITING_JOURNAL: &str = r#"{"schema": 1, "role": "founder", "boot": "this", "stages": [
    {"name": "identity", "progress": "done", "reason": null, "steps": []},
    {"name": "provision", "progress": "waiting", "reason": "no address", "steps": []}
], "place": {"address": "10.254.0.1", "name": "pve-rack-a-0-1", "fqdn": "pve-rack-a-0-1.example.com"}}"#;

#[test]
fn a_run_that_waits_for_the_vip_resumes_as_soon_as_it_arrives() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let mut server = Server::new(&mut lan, 1, "");
    let node = &server.node;
    node.put("proc/sys/kernel/random/boot_id", "this\n");
    node.put("waiting", WAITING_JOURNAL);
    node.stub_program(
        "/bin/cp $ROOT/waiting $ROOT/new; /bin/mv $ROOT/new $ROOT/var/lib/cias/journal.json; echo 'error: the address is not here' >&2; exit 6",
    );
    let waits = |published: &serde_json::Value| {
        published["run"]
            .as_str()
            .is_some_and(|run| run.starts_with("`cias run` waits and is tried again in"))
    };
    server.wait_for("a run that waits", waits);
    let has_resumed = |server: &Server| {
        server
            .node
            .read("var/log/cias/agent.log")
            .contains("the Master's address has come, so that what waits goes on")
    };
    assert!(!has_resumed(&server));

    server
        .namespace
        .run("ip addr add 10.254.0.254/32 dev bond0");
    wait_or_report(
        || server.node.read("var/log/cias/agent.log"),
        || has_resumed(&server).then_some(()),
    );
}
