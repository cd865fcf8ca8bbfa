//! What `cias-builder pxe serve` gives to which client.

use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;

use cias_host::needs_root;

use super::network::{CLIENT_MAC, SERVER_ADDRESS, TestNetwork, eventually};
use crate::bench::{HASH, TestBench};

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

#[test]
fn a_listed_server_gets_menu_iso_and_site_and_serve_exits_cleanly() {
    needs_root!();
    let bench = super::made();
    let lan = TestNetwork::new();
    let mut serve = lan.server.serve(&bench, &["--allow", CLIENT_MAC]);
    serve.wait_for("on the list: 1,");

    let menu = lan.http_text("boot.ipxe?memory=");
    assert!(
        menu.contains(&format!("initrd http://{SERVER_ADDRESS}/image.cpio")),
        "{menu}"
    );
    assert_eq!(
        lan.http_get("/kernel"),
        Some(bench.bytes("net/served/kernel"))
    );
    assert_eq!(
        lan.http_get("image.cpio"),
        Some(bench.bytes("net/served/image.cpio"))
    );
    let site = lan.http_get("site.cpio").unwrap();
    assert!(contains(&site, &bench.bytes("net/private/site.bin")));
    assert!(lan.http_get("private/site.bin").is_none());

    // The boot check reports an installed system by fetching this file.
    assert!(lan.tftp_get("installed").is_some());
    serve.wait_for("starts its installed system");
    serve.interrupt();
    assert!(!lan.server.has_processes(), "dnsmasq runs on");

    let events = serve.stdout();
    let is_step = |what: &str| what.starts_with("has ") && !what.contains("100%");
    let messages: Vec<&str> = events
        .lines()
        .filter_map(|line| Some(line.split_once(&format!(" {CLIENT_MAC} 10.9.0.2 "))?.1))
        .filter(|what| !is_step(what))
        .collect();
    let wanted = [
        "installs",
        "HTTP GET /boot.ipxe",
        "HTTP GET //kernel",
        "HTTP GET /image.cpio",
        "has 100% of the image",
        "was given the site's data, and may get them 0 times more",
        "HTTP GET /site.cpio",
        "HTTP GET /private/site.bin: 404 Not Found: no boot loader needs this file",
        "TFTP installed",
        "starts its installed system",
    ];
    assert_eq!(messages, wanted, "{events}");
}

/// A build directory whose ISO carries `archive` as the VM of its Zentyal gateway.
fn made_with_zentyal(archive: &[u8]) -> TestBench {
    let bench = TestBench::new();
    let mut site = String::from_utf8(bench.bytes("site.toml")).unwrap();
    for key in ["proxmox_address", "netmask", "gateway"] {
        site = site.replace(&format!("#~ {key} = "), &format!("{key} = "));
    }
    let secrets = format!("[site.secrets]\ngateway_password_hash = \"{HASH}\"\n");
    let site = site
        .replace("# kind = \"none\"", "kind = \"zentyal3\"")
        .replace("[site.secrets]\n", &secrets);
    fs::write(bench.path().join("site.toml"), site).unwrap();
    fs::write(bench.path().join("zentyal.vma"), archive).unwrap();

    let built = bench.build_with_storage(
        "out.iso",
        &["--gateway", "zentyal.vma", "--without=moosefs"],
    );
    assert!(built.status.success(), "{built:?}");
    assert!(
        super::pxe(&bench, &["out.iso", "--out", "net"])
            .status
            .success()
    );
    bench
}

#[test]
fn only_an_allowed_server_gets_the_zentyal_archive() {
    needs_root!();
    let archive = &crate::gateway::zentyal_archive();
    let bench = made_with_zentyal(archive);
    let lan = TestNetwork::new();
    let mut serve = lan.server.serve(&bench, &[]);
    let image = bench.path().join("net/served/image.cpio");
    assert_eq!(image.metadata().unwrap().permissions().mode() & 0o077, 0);

    for secret_file in ["image.cpio", "site.cpio"] {
        assert!(lan.http_get(secret_file).is_none(), "{secret_file}");
        assert!(lan.tftp_get(&format!("../served/{secret_file}")).is_none());
        serve.wait_for(&format!(
            "/{secret_file}: 403 Forbidden: this server is not on the list"
        ));
    }

    assert!(
        bench
            .run(&["pxe", "allow", "net", CLIENT_MAC])
            .status
            .success()
    );
    assert!(contains(&lan.http_get("image.cpio").unwrap(), archive));

    assert!(lan.http_get("site.cpio").is_some());
    assert!(
        lan.http_get("image.cpio").is_none(),
        "its attempt is used up"
    );
}

#[test]
fn dnsmasq_does_not_outlive_a_killed_builder() {
    needs_root!();
    let bench = super::made();
    let lan = TestNetwork::new();

    drop(lan.server.serve(&bench, &[]));

    assert!(
        eventually(|| !lan.server.has_processes()),
        "dnsmasq runs on"
    );
}

#[test]
fn idle_connections_keep_no_server_out() {
    needs_root!();
    let bench = super::made();
    let lan = TestNetwork::new();
    let mut serve = lan.server.serve(&bench, &["--allow", CLIENT_MAC]);

    let connect = |_| TcpStream::connect((SERVER_ADDRESS, 80)).unwrap();
    let _idle: Vec<TcpStream> = lan.client.enter(|| (0..400).map(connect).collect());

    assert!(lan.http_text("boot.ipxe?memory=").contains("image.cpio"));
    serve.wait_for("HTTP: cut off, because too many connections are open");
}
