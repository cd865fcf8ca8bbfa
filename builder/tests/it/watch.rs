//! `cias-builder watch` as an ordinary user, in a network namespace. The status page is a stand-in
//! that serves the documented example, in which two nodes are online and a third is joining.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, UdpSocket};
use std::process::{Command, Output};

use cias_host::needs_root;
use cias_status_page::announcement::Announcement;
use cias_status_page::readings::ServerProgress;
use cias_status_page::snapshot::{CephStorage, Setup, Snapshot};
use serde_json::Value;

use crate::bench::HASH;
use crate::pxe::network::{Namespace, eventually};

const EXAMPLE: &str = include_str!("../../../docs/examples/status.json");
const VIP: &str = "192.168.1.239";
const FOUNDER: &str = "192.168.1.240";

struct Workstation {
    dir: tempfile::TempDir,
    lan: Namespace,
}

impl Workstation {
    fn new() -> Self {
        let workstation = Self {
            dir: tempfile::tempdir().unwrap(),
            lan: Namespace::new(),
        };
        // On the loopback interface, this gives the namespace every address of the network.
        workstation.lan.ip("address add 192.168.1.2/24 dev lo");
        let output = workstation.run(&format!(
            "init --mail a@example.com --accept-eula --password-hash {HASH} --secrets keys.toml \
             --cluster-name home-lab --gateway 192.168.1.1/24 --addresses {FOUNDER}..192.168.1.249"
        ));
        assert!(output.status.success(), "{output:?}");
        workstation
    }

    /// The builder, without any of root's capabilities.
    fn command(&self, line: &str) -> Command {
        let mut command = self.lan.command("setpriv");
        command
            .args([
                "--bounding-set=-all",
                "--inh-caps=-all",
                env!("CARGO_BIN_EXE_cias-builder"),
            ])
            .args(line.split(' '))
            .current_dir(self.dir.path());
        command
    }

    fn run(&self, line: &str) -> Output {
        self.command(line).output().unwrap()
    }

    fn serve(&self, address: &str, status: &str, body: &str) {
        let listener = self
            .lan
            .enter(|| TcpListener::bind((address, 8007)).unwrap());
        let response = format!("HTTP/1.0 {status}\r\n\r\n{body}");
        std::thread::spawn(move || {
            for mut stream in listener.incoming().map(Result::unwrap) {
                let mut request = BufReader::new(&stream).lines().map(Result::unwrap);
                assert_eq!(request.next().unwrap(), "GET /status.json HTTP/1.0");
                assert!(request.any(|line| line.is_empty()));
                stream.write_all(response.as_bytes()).unwrap();
            }
        });
    }

    fn announce_refusal(&self, key: &str, mac: &str) {
        let progress = ServerProgress {
            name: mac.to_owned(),
            setup: Some(Setup {
                stage: Setup::INSTALL_STAGE.to_owned(),
                step: None,
                reason: Some("no disk fits\x1b[2J".to_owned()),
                has_failed: true,
            }),
            ..ServerProgress::default()
        };
        let datagram = Announcement::new(mac, progress).encode(key).unwrap();
        let socket = self.lan.enter(|| UdpSocket::bind("0.0.0.0:0").unwrap());
        socket.set_broadcast(true).unwrap();
        socket.send_to(&datagram, "192.168.1.255:8007").unwrap();
    }
}

#[test]
fn a_refusal_is_shown_once_before_any_page_answers_and_the_cluster_ends_the_wait() {
    needs_root!();
    let workstation = Workstation::new();
    let site = cias_site::load(&workstation.dir.path().join("site.toml"))
        .unwrap()
        .site;
    let log = workstation.dir.path().join("log");
    let mut command = workstation.command("watch site.toml --until-nodes 2 --timeout 4m");
    let mut watch = command.stdout(File::create(&log).unwrap()).spawn().unwrap();

    let is_shown = eventually(|| {
        workstation.announce_refusal(&site.secrets.key, "52:54:00:00:00:01");
        workstation.announce_refusal(&"01".repeat(32), "52:54:00:00:00:02");
        fs::read_to_string(&log).unwrap().contains("no disk fits")
    });
    workstation.serve(VIP, "200 OK", EXAMPLE);
    let status = watch.wait().unwrap();

    let shown = fs::read_to_string(&log).unwrap();
    assert!(is_shown && status.success(), "{shown}");
    for once in [
        "no status page answers",
        "failed      no disk fits",
        "step 2 of 14, join the cluster: waits for the Master",
        "run there: cias maintenance off --site",
    ] {
        assert_eq!(shown.matches(once).count(), 1, "{once} in {shown}");
    }
    assert!(
        !shown.contains("00:00:00:02") && !shown.contains('\x1b'),
        "{shown}"
    );
}

#[test]
fn a_pipeline_learns_why_the_time_ran_out() {
    needs_root!();
    let other_cluster = EXAMPLE.replace("home-lab", "office");
    for (status, body, ready, wanted) in [
        ("200 OK", EXAMPLE, 2, "pve-1-242: waits for the Master"),
        ("200 OK", &other_cluster, 0, "found the cluster \"office\""),
        ("403 Forbidden", "", 0, "status_page.admin_networks"),
    ] {
        let workstation = Workstation::new();
        workstation.serve(VIP, status, body);
        let output = workstation.run("watch site.toml --until-nodes 3 --timeout 1s --json");

        assert_eq!(output.status.code(), Some(6), "{output:?}");
        let errors = String::from_utf8(output.stderr).unwrap();
        assert!(errors.lines().last().unwrap().contains(wanted), "{errors}");
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(report["ready_nodes"], ready);
    }
}

#[test]
fn the_founders_page_is_enough_without_the_vip_the_udp_port_or_the_secrets() {
    needs_root!();
    let workstation = Workstation::new();
    workstation.serve(FOUNDER, "200 OK", EXAMPLE);
    let _taken = workstation
        .lan
        .enter(|| UdpSocket::bind("0.0.0.0:8007").unwrap());

    let line = "watch site.toml --until-nodes 2 --timeout 1m";
    let output = workstation.run(line);
    assert!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("UDP port 8007"));

    fs::remove_file(workstation.dir.path().join("keys.toml")).unwrap();
    let output = workstation.run(&format!("{line} --no-secrets"));
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn the_page_gets_its_token_and_only_a_terminal_shows_it() {
    needs_root!();
    let workstation = Workstation::new();
    let site = cias_site::load(&workstation.dir.path().join("site.toml")).unwrap();
    let token = cias_status_page::token::PageToken::of_site(&site.site.secrets.key).unwrap();
    let wanted = format!("Bearer {}", token.as_str());
    let listener = workstation.lan.enter(|| TcpListener::bind((VIP, 8007)));
    let _page = cias_web::Server::new(listener.unwrap())
        .start(move |request| {
            let has_token = request.header("authorization") == Some(&wanted);
            cias_web::Response::json(if has_token { EXAMPLE } else { "" })
        })
        .unwrap();

    let arguments = "watch site.toml --until-nodes 2 --timeout 1m";
    let logged = workstation.run(arguments);
    assert!(logged.status.success(), "{logged:?}");
    assert!(!format!("{logged:?}").contains(token.as_str()));

    let typed = format!("{} {arguments}", env!("CARGO_BIN_EXE_cias-builder"));
    let mut terminal = workstation.lan.command("script");
    terminal.args(["-qec", &typed, "/dev/null"]);
    let shown = terminal.current_dir(workstation.dir.path()).output();
    let shown = String::from_utf8(shown.unwrap().stdout).unwrap();
    let link = token.link(&format!("http://{VIP}:8007/"));
    assert!(shown.contains(&link), "{shown}");
}

#[test]
fn three_nodes_with_ceph_are_ready_only_once_it_has_a_pool() {
    needs_root!();
    let wait = "Ceph waits for OSDs on 3 nodes";
    let mut page: Snapshot = serde_json::from_str(EXAMPLE).unwrap();
    page.nodes[2] = page.nodes[1].clone();
    page.promises[0].notes.push(wait.to_owned());

    // The second page is one without the token, and the third one of release 0.5.0.
    let pool = Some(CephStorage::default());
    for (has_pool, ceph, code) in [(false, None, 6), (true, None, 0), (false, pool, 0)] {
        page.has_ceph_pool = has_pool;
        page.ceph = ceph;
        let workstation = Workstation::new();
        let file = workstation.dir.path().join("site.toml");
        let tables = "[ceph]\nenable = true\n[moosefs]\nenable = false\n";
        let site = fs::read_to_string(&file).unwrap();
        fs::write(&file, site.replace("[moosefs]\n", tables)).unwrap();
        workstation.serve(VIP, "200 OK", &serde_json::to_string(&page).unwrap());

        let output = workstation.run("watch site.toml --until-nodes 3 --timeout 1s");
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stdout).contains(wait));
        assert_eq!(
            String::from_utf8_lossy(&output.stderr).contains(wait),
            code == 6
        );
    }
}

#[test]
fn nodes_are_ready_only_once_proxmox_can_use_the_shared_storage_on_each() {
    needs_root!();
    let why = "Proxmox VE cannot use the storage guests on pve-1-241: Not a proper rbd authentication file";
    for (state, code) in [("pending", 6), ("failed", 6), ("ok", 0)] {
        let mut page: Value = serde_json::from_str(EXAMPLE).unwrap();
        page["promises"][0]["state"] = state.into();
        page["health"]["awaits_shared_storage"] = (state != "ok").into();
        if state == "pending" {
            page["promises"][0]["notes"] = vec![why].into();
        } else if state == "failed" {
            page["findings"][0]["id"] = "storage:guests@pve-1-241".into();
            page["findings"][0]["message"] = why.into();
        }
        let workstation = Workstation::new();
        workstation.serve(VIP, "200 OK", &page.to_string());

        let output = workstation.run("watch site.toml --until-nodes 2 --timeout 1s");
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert_eq!(
            String::from_utf8_lossy(&output.stderr).contains(why),
            code == 6
        );
    }
}
