//! The status page's collector and server as real processes, with clients on a test network.
//!
//! Stand-in: a plain directory replaces the cluster's file system. The lab's scenario `status-page`
//! watches a takeover in a browser.

use std::fs::{self, Permissions};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddrV4, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

use cias_cluster::{ledger_store, peers};
use cias_election::founder::MachineId;
use cias_election::founder::ledger::{LedgerEntry, LedgerState};
use cias_health::status::install_announcer::InstallAnnouncer;
use cias_host::testing::Tree;
use cias_host::{needs_program, needs_root};
use cias_machine::install::unattended::InstallProgress;
use cias_site::{NodeIdentity, STATUS_PAGE_PORT};
use cias_status_page::client::get_json;
use cias_status_page::token::PageToken;
use nix::sched::{CloneFlags, unshare};
use nix::sys::stat::Mode;
use nix::unistd::{Pid, gettid, mkfifo};
use rustix::net::{AddressFamily, SocketType};
use serde_json::{Value, json};

use crate::support::network::{DEADLINE, Namespace, TestNetwork, until, wait_or_report};
use crate::support::node::{Node, PINNED_FOUNDER, site_with};
use crate::support::server::Server;

/// The nodes of the cluster. The first is its founder.
const MEMBERS: [(&str, Ipv4Addr); 2] = [
    ("a", Ipv4Addr::new(10, 254, 0, 1)),
    ("b", Ipv4Addr::new(10, 254, 1, 1)),
];

/// The test's own addresses. The first is its default.
const IN_NODES_NETWORK: &str = "10.254.9.9";
const IN_ADMIN_NETWORK: &str = "10.77.0.5";
const IN_GUEST_NETWORK: &str = "10.0.1.1";

const ADMIN_NETWORKS: &str = "[status_page]\nadmin_networks = [\"10.77.0.0/24\"]\n";

const PAGE_LOG: &str = "var/log/cias/status-page.log";

/// Runs `work` in a thread whose only NIC, `eth0`, is on the LAN, down, and without an address.
fn with_nic_on<T: Send>(
    lan: &mut TestNetwork,
    work: impl FnOnce(&mut TestNetwork) -> T + Send,
) -> T {
    let in_namespace = || {
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        lan.plug(gettid().as_raw().cast_unsigned(), "eth0");
        work(lan)
    };
    std::thread::scope(|scope| scope.spawn(in_namespace).join().unwrap())
}

/// Runs `test` as a client on a new LAN.
fn as_client(test: impl FnOnce(&mut TestNetwork) + Send) {
    with_nic_on(&mut TestNetwork::new(), |lan| {
        ip("link set eth0 up");
        for address in [IN_NODES_NETWORK, IN_ADMIN_NETWORK, IN_GUEST_NETWORK] {
            ip(&format!("addr add {address}/8 dev eth0"));
        }
        test(lan);
    });
}

fn page_token() -> PageToken {
    PageToken::of_site(&site_with("").secrets.key).unwrap()
}

fn ip(arguments: &str) {
    let status = Command::new("ip").args(arguments.split(' ')).status();
    assert!(status.unwrap().success(), "ip {arguments}");
}

/// A node that is set up, and whose page can be started.
struct Member {
    server: Server,
    page: SocketAddrV4,
}

impl Member {
    /// The node `index` of [`MEMBERS`], with `more` in its site file.
    fn new(lan: &mut TestNetwork, index: usize, more: &str) -> Self {
        let address = MEMBERS[index].1;
        let mut server = Server {
            node: member_files(index, more),
            namespace: Namespace::new(),
            agent: None,
        };
        server.plug(lan);
        server
            .namespace
            .run(&format!("ip addr add {address}/8 dev bond0"));

        let page = SocketAddrV4::new(address, STATUS_PAGE_PORT);
        Self { server, page }
    }

    fn started(lan: &mut TestNetwork, index: usize, more: &str) -> Self {
        let mut member = Self::new(lan, index, more);
        start_page(&mut member.server);
        member
    }

    /// Waits until `/status.json` satisfies `holds`, and returns it.
    fn wait_for(&self, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        let token = page_token();
        let fetch = || get_json::<Value>(self.page, "/status.json", Some(&token), usize::MAX);
        let log = || self.server.node.read(PAGE_LOG);
        wait_or_report(
            || format!("{what}: {:#?}\n{}", fetch().map(|it| it.to_string()), log()),
            || fetch().ok().filter(&holds),
        )
    }

    /// What curl gets from the address `source`: the status code, which is 0 without a response,
    /// and the body.
    fn curl(&self, source: &str, path: &str, options: &[&str]) -> (u16, String) {
        let output = Command::new("curl")
            .args(["-s", "--noproxy", "*", "-w", "%{stderr}%{http_code}"])
            .args(["--max-time", &DEADLINE.as_secs().to_string()])
            .args(["--interface", source])
            .args(options)
            .arg(format!("http://{}{path}", self.page))
            .output()
            .unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (text(output.stderr).parse().unwrap(), text(output.stdout))
    }

    fn status_code_for(&self, source: &str) -> u16 {
        self.curl(source, "/", &[]).0
    }
}

fn member_files(index: usize, more: &str) -> Node {
    let identity = |(name, address): (&str, Ipv4Addr)| NodeIdentity {
        address,
        name: name.to_owned(),
        fqdn: format!("{name}.example.com"),
    };
    let name = MEMBERS[index].0;
    let node = Node::with(Tree::from_text(&format!(
        "/etc/hostname = {name}\n/etc/fstab = \n/var/lib/cias/member-of = DLLL-CIAS\n\
         /proc/mounts = /dev/vda1 / ext3 rw 0 0\n"
    )));
    node.site(more);
    make_world_readable(&node);

    let done = |stage| json!({"name": stage, "progress": "done", "steps": []});
    let journal = json!({
        "schema": 1,
        "place": identity(MEMBERS[index]),
        "role": if index == 0 { "founder" } else { "node" },
        "stages": [done("identity"), done("provision")],
    });
    node.put("var/lib/cias/journal.json", journal.to_string());
    node.set_cluster(1, &[(MEMBERS[1 - index].0, 1)]);

    for (number, member) in (1..).zip(MEMBERS) {
        let keys = json!({"root": format!("ssh-rsa KEY{number}"), "host": []});
        node.put(
            &format!("etc/pve/nodes/{}/cias-keys.json", member.0),
            keys.to_string(),
        );
        let entry = LedgerEntry {
            machine: MachineId([number; 16]),
            state: LedgerState::Member,
            identity: identity(member),
            serial: None,
        };
        ledger_store::update(&node.root(), |ledger| ledger.insert(entry)).unwrap();
    }
    peers::refresh(&node.root(), name).unwrap();

    let guests = json!({"ids": {"101": {"node": "b", "type": "openvz", "version": 1}}});
    node.put("etc/pve/.vmlist", guests.to_string());
    node.put("etc/pve/nodes/b/openvz/101.conf", "HOSTNAME=\"web\"\n");
    node.stub("pvesm", Some("echo local dir 1 9 1 8 11.61%"));
    node
}

/// The server reads its files as the user `nobody`.
fn make_world_readable(node: &Node) {
    fs::set_permissions(node.path(""), Permissions::from_mode(0o755)).unwrap();
}

/// Starts the collector and the server as init does, and returns the server's process.
fn start_page(server: &mut Server) -> Pid {
    make_world_readable(&server.node);
    server.namespace.run("ip link set lo up");

    server.begin(&["status-collector"]);
    wait_for_settings(&server.node);
    let process = server.begin(&["status-page"]);
    wait_until_served(&server.node);
    process
}

fn wait_for_settings(node: &Node) {
    wait_or_report(
        || format!("the page's settings: {}", node.read(PAGE_LOG)),
        || {
            node.path("run/cias/status-page/settings.json")
                .exists()
                .then_some(())
        },
    );
}

fn wait_until_served(node: &Node) {
    wait_or_report(
        || format!("the page: {}{}", node.read("stderr"), node.read(PAGE_LOG)),
        || node.read(PAGE_LOG).find("serves the status page"),
    );
}

/// The entry of the snapshot's `list` whose `key` is `value`; null if there is none.
fn entry<'a>(snapshot: &'a Value, list: &str, key: &str, value: &str) -> &'a Value {
    let mut entries = snapshot[list].as_array().into_iter().flatten();
    entries
        .find(|entry| entry[key] == value)
        .unwrap_or(&Value::Null)
}

fn node_named<'a>(snapshot: &'a Value, name: &str) -> &'a Value {
    entry(snapshot, "nodes", "name", name)
}

#[test]
fn each_node_shows_the_whole_cluster_and_no_secret() {
    needs_root!();
    needs_program!("curl");
    as_client(|lan| {
        let webhook = "[notify]\nwebhook = \"https://chat.example.com/hooks/private-token\"\n";
        let members = [0, 1].map(|index| Member::started(lan, index, webhook));
        members[1].server.node.put("proc/vz/vestat", "101 0 5\n");

        for (member, (name, _)) in members.iter().zip(MEMBERS) {
            // A node's disks and containers are known only from that node's own report.
            let snapshot = member.wait_for("both nodes' reports", |snapshot| {
                let has_disk = |name| node_named(snapshot, name)["disks"][0]["mount_point"] == "/";
                has_disk("a")
                    && has_disk("b")
                    && snapshot["guests"][0]["state"] == "running"
                    && snapshot["election"]["master"].is_string()
                    && snapshot["election"]["has_quorum"] == true
                    && snapshot["health"]["level"] != "busy"
            });
            assert_eq!(snapshot["schema"], 1);
            assert_eq!(snapshot["served_by"], name);
            assert_eq!(snapshot["health"]["level"], "ok", "{snapshot:#}");
            assert_eq!(snapshot["election"]["master"], "a");
            assert_eq!(snapshot["guests"][0]["name"], "web");
            assert_eq!(snapshot["links"][0]["label"], "Proxmox VE");
        }

        assert_shows_no_secret(&members[0]);
        let (status, _) = members[0].server.node.assert_exit(0, &["status"]);
        let url = "http://10.254.0.1:8007/";
        let line = format!("status page: {}\n", page_token().link(url));
        assert!(status.contains(&line), "{status}");
        assert_eq!(members[0].server.node.json(&["status"])["status_page"], url);
    });
}

fn assert_shows_no_secret(member: &Member) {
    let mut shown = String::new();
    for path in [
        "/",
        "/nodes",
        "/storage",
        "/guests",
        "/events",
        "/status.json",
        "/metrics",
    ] {
        let (code, body) = member.curl(IN_NODES_NETWORK, &page_token().link(path), &[]);
        assert_eq!(code, 200, "{path}");
        shown += &body;
    }
    // Every user may read the collector's files.
    let root = member.server.node.root();
    for name in root.list_dir("/run/cias/status-page") {
        shown += &member
            .server
            .node
            .read(&format!("run/cias/status-page/{name}"));
    }

    shown += &member.server.node.read(PAGE_LOG);

    let site = site_with("");
    for secret in [
        &site.secrets.key,
        &site.secrets.vrrp_password,
        &site.site.root_password_hash,
        "PRIVATE KEY",
        "private-token",
        page_token().as_str(),
    ] {
        assert!(!shown.contains(secret), "{secret}");
    }
}

#[test]
fn a_node_serves_its_page_without_a_master_and_while_pmxcfs_hangs() {
    needs_root!();
    as_client(|lan| {
        let member = Member::started(lan, 1, "");
        let node = &member.server.node;
        member.wait_for("the guests", |snapshot| snapshot["guests"][0]["id"] == 101);
        member.wait_for("the nodes", |snapshot| {
            snapshot["election"]["has_quorum"] == true
        });

        // Opening a FIFO waits for ever, like any access to a pmxcfs that hangs.
        for file in ["etc/pve/.members", "etc/pve/.vmlist"] {
            mkfifo(&node.path("fifo"), Mode::S_IRUSR).unwrap();
            fs::rename(node.path("fifo"), node.path(file)).unwrap();
        }
        let snapshot = member.wait_for("the warning", |snapshot| {
            snapshot["sources"]["nodes"]["is_stale"] == true
        });
        assert_eq!(
            entry(&snapshot, "findings", "kind", "stale")["level"],
            "warning"
        );
        assert_eq!(snapshot["guests"][0]["id"], 101);

        node.put("var/lib/cias/votes", "");
        node.put("run/cias/guard-trouble", "it has no socket");
        let snapshot = member.wait_for("the lack of a Master", |snapshot| {
            entry(snapshot, "findings", "kind", "no-master").is_object()
        });
        assert_eq!(snapshot["health"]["level"], "error");
        let log = node.read(PAGE_LOG);
        assert!(log.lines().count() < 10, "{log}");
    });
}

#[test]
fn a_node_that_cannot_write_its_log_serves_its_page() {
    needs_root!();
    as_client(|lan| {
        let mut member = Member::new(lan, 0, "");
        member.server.node.put("var/log", "no directory");

        member.server.begin(&["status-collector"]);
        member.server.begin(&["status-page"]);

        member.wait_for("the page", |snapshot| snapshot["served_by"] == "a");
    });
}

#[test]
fn guests_behind_the_gateways_wan_addresses_are_no_administrators() {
    needs_root!();
    needs_program!("curl");
    as_client(|lan| {
        let site = "[status_page]\nadmin_networks = ['192.0.2.0/24']\n\
                    [gateway]\nkind = 'appliance'\nproxmox_address = '192.0.2.2'\n\
                    vm_addresses = ['192.0.2.4']\nnetmask = '255.255.255.0'\ngateway = '192.0.2.1'\n";
        let mut member = Member::started(lan, 0, site);
        member
            .server
            .namespace
            .run("ip addr add 192.0.2.101/24 dev bond0");
        for (source, wanted) in [("192.0.2.2", 403), ("192.0.2.4", 403), ("192.0.2.5", 200)] {
            ip(&format!("addr add {source}/24 dev eth0"));
            assert_eq!(member.status_code_for(source), wanted, "{source}");
        }

        member.server.node.put(
            "data/cias/cias-network.conf",
            "GATEWAY_WAN_GUESTS=\"192.0.2.4 192.0.2.5\"\n",
        );
        until("the refusal of an address that was added later", || {
            member.status_code_for("192.0.2.5") == 403
        });
    });
}

#[test]
fn only_the_networks_of_the_site_file_reach_the_page() {
    needs_root!();
    needs_program!("curl");
    as_client(|lan| {
        let member = Member::started(lan, 0, "");
        let node = &member.server.node;
        assert_eq!(member.status_code_for(IN_NODES_NETWORK), 200);
        let (code, text) = member.curl(IN_ADMIN_NETWORK, "/status.json", &[]);
        assert_eq!(code, 403);
        assert!(
            text.contains(IN_ADMIN_NETWORK) && text.contains("status_page.admin_networks"),
            "{text}"
        );

        node.site(ADMIN_NETWORKS);
        until("the administrators' access", || {
            member.status_code_for(IN_ADMIN_NETWORK) == 200
        });
        for _ in 0..5 {
            assert_eq!(member.status_code_for(IN_GUEST_NETWORK), 403);
        }
        assert!(node.read(PAGE_LOG).matches("refused").count() <= 2);

        node.write_site_text("this is no TOML");
        until("the complaint", || {
            node.read(PAGE_LOG).contains("site.toml")
        });
        assert_eq!(member.status_code_for(IN_ADMIN_NETWORK), 200);
        assert_eq!(member.status_code_for(IN_GUEST_NETWORK), 403);

        node.site("[status_page]\nenable = false\n");
        until("the closed port", || {
            TcpStream::connect(member.page).is_err()
        });
        assert_eq!(node.json(&["status"])["status_page"], Value::Null);
    });
}

#[test]
fn guests_are_named_only_to_administrators_and_for_the_token_of_the_present_key() {
    needs_root!();
    needs_program!("curl");
    as_client(|lan| {
        let member = Member::started(lan, 0, ADMIN_NETWORKS);
        member.wait_for("the guest", |it| it["guests"][0]["name"] == "web");
        let sees_guest = |source, path: &str| member.curl(source, path, &[]).1.contains("\"web\"");
        let old_link = page_token().link("/status.json");

        assert!(sees_guest(IN_ADMIN_NETWORK, "/status.json"));
        assert!(sees_guest(IN_NODES_NETWORK, &old_link));
        assert!(!sees_guest(IN_NODES_NETWORK, "/status.json"));

        let node = &member.server.node;
        let new_key = "c4".repeat(32);
        let site = node.read("etc/cias/site.toml");
        node.write_site_text(&site.replace(&site_with("").secrets.key, &new_key));
        let new_link = PageToken::of_site(&new_key).unwrap().link("/status.json");
        until("the new token", || sees_guest(IN_NODES_NETWORK, &new_link));
        assert_eq!(member.curl(IN_NODES_NETWORK, &old_link, &[]).0, 401);
    });
}

#[test]
fn slow_and_many_clients_hold_up_nobody_and_change_nothing() {
    needs_root!();
    needs_program!("curl");
    as_client(|lan| {
        let member = Member::started(lan, 0, "");
        let mut stalled = Vec::new();
        for host in 100..120 {
            let source = Ipv4Addr::new(10, 254, 9, host);
            ip(&format!("addr add {source}/8 dev eth0"));
            stalled.extend((0..20).map(|_| begin_request(source, member.page)));
        }

        assert_eq!(member.status_code_for(IN_NODES_NETWORK), 200);

        // The answer has not waited for the others' timeout, since the newest is still connected.
        let mut newest = stalled.pop().unwrap();
        let mut response = String::new();
        newest.write_all(b"\r\n").unwrap();
        newest.read_to_string(&mut response).unwrap();
        assert!(response.starts_with("HTTP/1.0 200"), "{response}");

        let long_header = format!("Cookie: {}", "x".repeat(100_000));
        for (options, code) in [
            (["-H", &long_header], 431),
            (["-X", "POST"], 405),
            (["-d", "x"], 413),
        ] {
            assert_eq!(member.curl(IN_NODES_NETWORK, "/", &options).0, code);
        }
    });
}

/// A connection whose request lacks its last line.
fn begin_request(source: Ipv4Addr, page: SocketAddrV4) -> TcpStream {
    let socket = rustix::net::socket(AddressFamily::INET, SocketType::STREAM, None).unwrap();
    rustix::net::bind(&socket, &SocketAddrV4::new(source, 0)).unwrap();
    rustix::net::connect(&socket, &page).unwrap();

    let mut stream = TcpStream::from(socket);
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    stream.write_all(b"GET /metrics HTTP/1.0\r\n").unwrap();
    stream
}

#[test]
fn the_server_gives_up_root_and_runs_only_once() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let mut server = Member::new(&mut lan, 0, "").server;
    let process = start_page(&mut server);

    let threads = fs::read_dir(format!("/proc/{process}/task")).unwrap();
    for thread in threads {
        let status = fs::read_to_string(thread.unwrap().path().join("status")).unwrap();
        let field = |name| {
            let value = status.lines().find_map(|line| line.strip_prefix(name));
            value.unwrap().split_whitespace().collect::<Vec<_>>()
        };
        assert_eq!(field("Uid:"), ["65534"; 4]);
        assert_eq!(field("Gid:"), ["65534"; 4]);
        assert_eq!(field("Groups:"), [""; 0]);
        assert_eq!(field("CapPrm:"), ["0000000000000000"]);
    }

    for command in ["status-page", "status-collector"] {
        assert_eq!(server.cias(&[command]), 6);
        assert!(server.node.read("stderr").contains("runs already"));
    }
}

/// init then starts the new program.
#[test]
fn both_processes_end_when_their_program_is_replaced() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let mut server = Member::new(&mut lan, 0, "").server;
    let program = PathBuf::from(server.node.command(&[], &[]).get_program());
    let directory = tempfile::tempdir_in(program.parent().unwrap()).unwrap();
    let installed = directory.path().join("cias-firstboot");
    fs::hard_link(&program, &installed).unwrap();

    let processes = ["status-collector", "status-page"].map(|command| {
        let line = server.node.line(&[command]);
        let line = line.replace(program.to_str().unwrap(), installed.to_str().unwrap());
        server.namespace.start(&format!("/usr/bin/env -i {line}"))
    });
    wait_until_served(&server.node);
    fs::remove_file(installed).unwrap();

    for process in processes {
        until("the end of the process", || {
            fs::read_link(format!("/proc/{process}/exe")).is_err()
        });
        assert_eq!(server.namespace.reap(process), 0);
    }
}

#[test]
fn a_server_is_shown_during_its_installation_and_after_its_first_boot() {
    const MAC: &str = "52:54:00:00:01:02";
    needs_root!();
    as_client(|lan| {
        let member = Member::started(lan, 0, "");
        let wait_for_setup = |field: &str, value: &str| {
            let snapshot = member.wait_for(value, |snapshot| {
                node_named(snapshot, MAC)["setup"].pointer(field) == Some(&json!(value))
            });
            node_named(&snapshot, MAC)["state"].clone()
        };

        let installer = Node::new("fresh-node", "");
        installer.put("sys/class/net/eth0/address", MAC);
        installer.put("sys/class/net/eth1/address", "52:54:00:00:01:66");
        let root = installer.root();
        let announcer =
            with_nic_on(lan, |_| InstallAnnouncer::start(&root, site_with(""))).unwrap();
        assert_eq!(
            wait_for_setup("/step/name", "choose and clear the system disk"),
            "installing"
        );

        announcer.update(InstallProgress::Chosen("/dev/sda and /dev/sdb"));
        let warning = "about to erase /dev/sda and /dev/sdb";
        assert_eq!(wait_for_setup("/reason", warning), "installing");
        announcer.update(InstallProgress::Installing("40% extracting"));
        assert_eq!(wait_for_setup("/reason", "40% extracting"), "installing");
        announcer.update(InstallProgress::Failed(&anyhow::anyhow!("no disk")));
        assert_eq!(wait_for_setup("/reason", "no disk"), "failed");
        announcer.update(InstallProgress::Installed);
        drop(announcer);
        assert_eq!(wait_for_setup("/step/name", "reboot"), "installing");

        // No agent answers this server, and it may not found a cluster, so it gets no address.
        let mut booted = Server::new(lan, 2, PINNED_FOUNDER);
        start_page(&mut booted);
        member.wait_for("the booted server", |snapshot| {
            let server = node_named(snapshot, MAC);
            server["state"] == "joining" && server["setup"]["reason"].is_string()
        });
        let watch = Watch::start(&mut booted);
        watch.wait_for("its own page", |snapshot| snapshot["served_by"] == MAC);
    });
}

/// The output of `cias status --watch --json` on a server.
struct Watch(PathBuf);

impl Watch {
    fn start(server: &mut Server) -> Self {
        let file = server.node.path("watch");
        let line = server.node.line(&["status", "--watch", "--json"]);
        let redirected = format!("sh -c 'exec /usr/bin/env -i {line} >{}'", file.display());
        server.namespace.start(&redirected);
        Self(file)
    }

    /// Waits until the last update satisfies `holds`, and returns it.
    fn wait_for(&self, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        let last_update = || {
            let text = fs::read_to_string(&self.0).ok()?;
            serde_json::from_str::<Value>(text.lines().last()?).ok()
        };
        wait_or_report(
            || format!("{what}: {:#}", last_update().unwrap_or_default()),
            || last_update().filter(&holds),
        )
    }
}

#[test]
fn the_terminal_shows_a_cluster_being_created_and_what_the_next_server_waits_for() {
    needs_root!();
    let mut lan = TestNetwork::new();
    // On a node, init starts the collector long before the cluster is created.
    let wait_for_collector =
        "until test -e $ROOT/run/cias/status-page/settings.json; do /bin/sleep 0.1; done";
    let mut founder = Server::prepared(&mut lan, 1, "", |node| {
        node.prepend_to_stub("pvecm", wait_for_collector);
    });
    assert_eq!(founder.cias(&["status", "--watch"]), 6);
    assert!(founder.node.read("stderr").contains("status_page.enable"));

    start_page(&mut founder);
    let watch = Watch::start(&mut founder);
    let created = "the cluster DLLL-CIAS was created";
    watch.wait_for("the event", |snapshot| {
        entry(snapshot, "events", "title", created).is_object()
    });
    until("the saved event", || {
        founder
            .node
            .read("var/lib/cias/events.json")
            .contains(created)
    });

    // The stand-in for ssh reaches nobody, so the join has to wait.
    let mut joining = Server::new(&mut lan, 2, "");
    joining.begin(&["status-collector"]);
    let snapshot = watch.wait_for("the join", |snapshot| {
        let setup = &entry(snapshot, "nodes", "address", "10.254.1.1")["setup"];
        setup["step"]["name"] == "join the cluster" && setup["reason"].is_string()
    });
    assert_eq!(snapshot["nodes"][1]["state"], "joining");
    assert_eq!(snapshot["nodes"].as_array().unwrap().len(), 2);
}
