//! `cias-builder pxe serve` says "serving" only while it can serve.

use std::fs;
use std::net::UdpSocket;
use std::process::Command;

use cias_host::needs_root;

use super::network::{CLIENT_MAC, Process, SERVER_ADDRESS, TestNetwork, eventually};

#[track_caller]
fn assert_refused(mut serve: Process, code: i32, wanted: &str) {
    let found_code = serve.exit_code();
    let output = serve.output();
    assert_eq!(found_code, Some(code), "{output}");
    assert!(output.contains(wanted), "wanted {wanted:?} in {output}");
    assert!(!output.contains("serving"), "{output}");
}

#[test]
fn an_address_or_a_range_that_cannot_work_is_refused() {
    needs_root!();
    let bench = super::made();
    let lan = TestNetwork::new();
    let serve = |more: &[&str]| lan.server.spawn_serve(&bench, "net", more);

    assert_refused(
        serve(&["--dhcp", "10.0.0.10-10.0.0.99"]),
        3,
        "is not in the network of lan, which has only the address 10.9.0.1/24",
    );
    assert_refused(
        serve(&["--address", "10.9.0.7"]),
        3,
        "is not an address of lan",
    );

    lan.server.ip("address flush dev lan");
    lan.server
        .ip("address add 169.254.3.3/16 dev lan scope link");
    assert_refused(serve(&[]), 3, "lan has only the address 169.254.3.3/16");

    lan.server.ip("link set lan down");
    assert_refused(serve(&[]), 3, "lan is down; `ip link set lan up`");
}

#[test]
fn an_incomplete_directory_is_refused() {
    needs_root!();
    let bench = super::made();
    let lan = TestNetwork::new();

    for (file, kept_bytes, wanted) in [
        ("net/served/image.cpio", Some(4096), "wanted at least"),
        ("net/served/kernel", None, "served/kernel: No such file"),
        ("net/menus/boot.ipxe", Some(0), "boot.ipxe is empty"),
        ("net/private/site.bin", Some(100), "private/site.bin"),
    ] {
        let (path, content) = (bench.path().join(file), bench.bytes(file));
        match kept_bytes {
            Some(length) => fs::write(&path, &content[..length]).unwrap(),
            None => fs::remove_file(&path).unwrap(),
        }
        assert_refused(lan.server.spawn_serve(&bench, "net", &[]), 3, wanted);
        fs::write(&path, content).unwrap();
    }
}

#[test]
fn a_second_serve_and_a_port_in_use_are_refused() {
    needs_root!();
    let bench = super::made();
    let lan = TestNetwork::new();
    let mut copy = Command::new("cp");
    copy.args(["-a", "net", "other"]).current_dir(bench.path());
    assert!(copy.status().unwrap().success());
    let serve = |directory: &str| lan.server.spawn_serve(&bench, directory, &[]);

    let mut first = lan.server.serve(&bench, &[]);
    assert_refused(serve("net"), 6, "another `pxe serve` works with net");
    assert_refused(serve("other"), 1, "can't have port 80 of 10.9.0.1");
    first.interrupt();

    let _other_tftp_server = lan.server.enter(|| UdpSocket::bind("0.0.0.0:69").unwrap());
    assert_refused(serve("net"), 1, "Address already in use");
}

#[test]
fn a_strict_umask_an_odd_path_and_a_link_local_address_do_no_harm() {
    needs_root!();
    let bench = super::made();
    let directory = "a,b \"c\\ #ü";
    fs::rename(bench.path().join("net"), bench.path().join(directory)).unwrap();
    let lan = TestNetwork::new();
    lan.server
        .ip("address add 169.254.3.3/16 dev lan scope link");

    let mut serve = lan
        .server
        .spawn_serve(&bench, directory, &["--allow", CLIENT_MAC]);

    serve.wait_for(&format!("at {SERVER_ADDRESS} on lan"));
    let boot_check = bench.bytes(&format!("{directory}/tftp/cias.0"));
    assert_eq!(lan.tftp_get("cias.0"), Some(boot_check));
    assert!(lan.tftp_get("installed").is_some());
    serve.wait_for("starts its installed system");
}

#[test]
fn serve_says_when_the_link_or_the_address_is_missing() {
    needs_root!();
    let bench = super::made();
    let lan = TestNetwork::new();
    lan.client.ip("link set eth0 down");

    let mut serve = lan.server.spawn_serve(&bench, "net", &[]);
    serve.wait_for("waiting, because lan has no link");
    assert!(!serve.output().contains("serving"), "{}", serve.output());

    lan.client.ip("link set eth0 up");
    serve.wait_for("serving build");

    lan.server.ip("address flush dev lan");
    serve.wait_for("waiting, because lan has lost its address 10.9.0.1/24");

    lan.server.ip("address add 10.9.0.1/24 dev lan");
    assert!(eventually(|| serve
        .output()
        .matches("serving build")
        .count()
        == 2));
    assert!(lan.tftp_get("cias.0").is_some() && lan.http_get("kernel").is_some());
}
