use std::net::{Ipv4Addr, TcpListener};

use cias_web::{Method, Server};

use super::*;
use crate::readings::{Member, NodeReading, PageSettings, READINGS_DIR, Reading};
use crate::snapshot::Setup;
use crate::testing::example_snapshot;
use crate::token::{PageToken, TOKEN_FILE};

const GUEST_NAME: &str = "payroll";
const GUEST: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 77);
const ADMINISTRATOR: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 5);
const VIEWS: [&str; 7] = [
    "/",
    "/nodes",
    "/storage",
    "/guests",
    "/events",
    "/status.json",
    "/metrics",
];

fn token_of(key_digit: &str) -> PageToken {
    PageToken::of_site(&key_digit.repeat(64)).unwrap()
}

/// A Master's snapshot with a guest's name in each text that can have one.
fn telling_snapshot() -> Snapshot {
    let name = || GUEST_NAME.to_owned();
    let mut snapshot = example_snapshot();
    snapshot.guests[0].name = name();
    snapshot.findings[0].message = name();
    snapshot.promises[0].notes.push(name());
    snapshot.election.notes.push(name());
    snapshot.events[0].title = name();
    snapshot.links[0].label = name();
    snapshot.nodes[0].disks[0].mount_point = name();
    snapshot.nodes[1].setup = Some(Setup {
        stage: "provision".to_owned(),
        step: None,
        reason: Some(name()),
        has_failed: true,
    });
    snapshot
}

/// The page of a node whose one peer is on the loopback interface.
struct TestPage {
    routes: Routes,
    access: AccessList,
    _directory: tempfile::TempDir,
}

impl TestPage {
    fn new(peer_port: u16) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let root = Sysroot::new(directory.path());
        let settings = PageSettings {
            admin_networks: vec![(ADMINISTRATOR, 32)],
            members: vec![Member {
                name: "peer".to_owned(),
                address: Ipv4Addr::LOCALHOST,
                in_maintenance: false,
            }],
            ..PageSettings::default()
        };
        files::create_dir(&root.path(READINGS_DIR), 0o755).unwrap();
        files::write(&root.path(TOKEN_FILE), token_of("1").as_str(), 0o600).unwrap();
        Reading::now(settings.clone()).publish(&root).unwrap();

        let poller = Arc::new(PeerPoller::new(root.clone(), peer_port));
        Self {
            access: AccessList::new(settings, PageToken::of_this_node(&root)).unwrap(),
            routes: Routes::new(root, poller).unwrap(),
            _directory: directory,
        }
    }

    fn get(&self, client: Ipv4Addr, target: &str, header: (&str, &str)) -> Response {
        *self.routes.cache.lock().unwrap() = Some(Arc::new(CachedSnapshot {
            made_at: Instant::now() + Duration::from_hours(1),
            snapshot: telling_snapshot(),
            json: OnceLock::new(),
            metrics: OnceLock::new(),
        }));
        let request = Request::new(Method::GET, target, (client, 1).into()).unwrap();
        let request = request.with_header(header.0, header.1).unwrap();
        self.routes.respond(&request, &self.access)
    }
}

const NO_TOKEN: (&str, &str) = ("accept", "*/*");

fn text_of(response: &Response) -> &str {
    std::str::from_utf8(response.body().unwrap()).unwrap()
}

#[test]
fn without_the_token_each_route_has_the_nodes_and_no_guest() {
    let page = TestPage::new(0);

    for client in [GUEST, Ipv4Addr::LOCALHOST] {
        for path in VIEWS {
            let response = page.get(client, path, NO_TOKEN);
            let text = text_of(&response);
            assert!(text.contains("pve-1-241"), "{path}: {text}");
            assert!(!text.contains(GUEST_NAME), "{path}: {text}");
        }
        for path in [NODE_REPORT_PATH, TIMELINE_PATH] {
            assert_eq!(page.get(client, path, NO_TOKEN).status(), 401, "{path}");
        }
    }
}

#[test]
fn the_link_its_cookie_the_header_and_an_administrator_see_the_guests() {
    let page = TestPage::new(0);
    let token = token_of("1");
    let bearer = format!("Bearer {}", token.as_str());
    let opened = page.get(GUEST, &token.link("/"), NO_TOKEN);
    let (cookie, _) = opened
        .header("set-cookie")
        .unwrap()
        .split_once(';')
        .unwrap();

    for path in VIEWS {
        for response in [
            page.get(GUEST, &token.link(path), NO_TOKEN),
            page.get(GUEST, path, ("cookie", cookie)),
            page.get(GUEST, path, ("authorization", &bearer)),
            page.get(ADMINISTRATOR, path, NO_TOKEN),
        ] {
            let text = text_of(&response);
            assert!(text.contains(GUEST_NAME), "{path}");
            assert!(!text.contains(token.as_str()), "{path}");
            assert_eq!(response.header("referrer-policy"), Some("same-origin"));
        }
    }
}

#[test]
fn the_token_of_another_key_fails_a_program_and_shows_a_browser_the_verdict() {
    let page = TestPage::new(0);

    for token in [token_of("2").as_str(), ""] {
        let get = |path| page.get(GUEST, &format!("{path}?token={token}"), NO_TOKEN);
        assert_eq!(get("/metrics").status(), 401);
        assert_eq!(get("/status.json").status(), 401);

        let html = get("/guests");
        assert!(text_of(&html).contains("token-hint") && !text_of(&html).contains(GUEST_NAME));
        assert_eq!(html.header("set-cookie"), None);
    }
}

#[test]
fn only_a_node_of_the_last_release_gets_reports_without_the_token() {
    for (version, wanted) in [("0.5.0", 200), ("0.6.0", 401)] {
        let mut node = NodeReading::default();
        node.progress.version = version.to_owned();
        let report = serde_json::json!({"now_ms": 0, "node": Reading::now(node), "events": []});
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let page = TestPage::new(listener.local_addr().unwrap().port());
        let _peer = Server::new(listener)
            .start(move |_| Response::json(report.to_string()))
            .unwrap();

        let status = |client| page.get(client, TIMELINE_PATH, NO_TOKEN).status();
        assert_eq!(status(Ipv4Addr::LOCALHOST), wanted, "{version}");
        assert_eq!(status(GUEST), 401);
    }
}
