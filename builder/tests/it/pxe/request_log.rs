//! `cias-builder pxe serve` reports each request, and why it does not answer one.

use std::io::Write;
use std::net::{Ipv4Addr, TcpStream};

use cias_host::needs_root;
use serde_json::Value;

use super::network::{CLIENT_MAC, SERVER_ADDRESS, TestNetwork};

/// PXE's numbers for architectures.
const BIOS: Option<u8> = Some(0);
const UEFI: Option<u8> = Some(7);

#[test]
fn a_proxy_assigns_no_address_and_says_why_a_client_does_not_boot() {
    needs_root!();
    let bench = super::made();
    let lan = TestNetwork::new();
    let mut serve = lan.server.serve(&bench, &["--allow", CLIENT_MAC]);
    let client = lan.dhcp_socket();

    client.send_discover(CLIENT_MAC, None);
    serve.wait_for(&format!(
        "{CLIENT_MAC} - DHCP: not answered, because this is not a network boot"
    ));

    for _ in 0..4 {
        client.send_discover(CLIENT_MAC, BIOS);
        assert_eq!(client.offered_address(), Ipv4Addr::UNSPECIFIED);
    }
    serve.wait_for(&format!(
        "{CLIENT_MAC} - DHCP: its firmware asks for an address"
    ));
    serve.wait_for(&format!("{CLIENT_MAC} - DHCP: gets the proxy's answer"));
    serve.wait_for(
        "no DHCP server has given it one; if this network has none, start `pxe serve` with --dhcp",
    );

    client.send_discover(CLIENT_MAC, UEFI);
    serve.wait_for(&format!("{CLIENT_MAC} - is refused: it boots in UEFI mode"));
}

#[test]
fn with_a_range_addresses_are_leased_until_none_is_left() {
    needs_root!();
    let bench = super::made();
    let lan = TestNetwork::new();
    let mut serve = lan.server.serve(&bench, &["--dhcp", "10.9.0.10-10.9.0.10"]);

    // dnsmasq spends three seconds checking whether the address is in use.
    assert!(lan.lease_address(), "{}", serve.output());
    serve.wait_for(&format!(
        "{CLIENT_MAC} - DHCP: its firmware accepts the offer of {SERVER_ADDRESS}"
    ));
    serve.wait_for(&format!(
        "{CLIENT_MAC} 10.9.0.10 DHCP: has leased this address"
    ));

    lan.dhcp_socket().send_discover("52:54:00:ca:00:0b", BIOS);
    serve.wait_for(
        "52:54:00:ca:00:0b - DHCP: not answered, because all addresses of --dhcp are taken",
    );
}

#[test]
fn tftp_and_http_requests_are_lines_of_json_with_the_reason_for_a_failure() {
    needs_root!();
    let bench = super::made();
    let lan = TestNetwork::new();
    let mut serve = lan.server.serve(&bench, &["--json"]);

    assert!(lan.tftp_get("cias.0").is_some());
    assert!(lan.tftp_get("pxelinux.0").is_none());
    assert!(lan.http_get("kernel").is_some());
    assert!(lan.http_get("vmlinuz").is_none());
    let connect = || TcpStream::connect((SERVER_ADDRESS, 80)).unwrap();
    let mut connection = lan.client.enter(connect);
    connection.write_all(b"hello\r\n\r\n").unwrap();

    for (kind, detail) in [
        ("tftp", "TFTP cias.0"),
        ("tftp", "TFTP pxelinux.0: there is no such file"),
        ("http", "HTTP GET /kernel"),
        (
            "http",
            "HTTP GET /vmlinuz: 404 Not Found: no boot loader needs this file",
        ),
        (
            "http",
            "HTTP: cut off, because the request is not valid HTTP",
        ),
    ] {
        serve.wait_for(detail);
        let lines = serve.stdout();
        let line = lines.lines().find(|line| line.contains(detail)).unwrap();
        let event: Value = serde_json::from_str(line).unwrap();
        assert_eq!(
            [
                &event["mac"],
                &event["address"],
                &event["event"],
                &event["detail"]
            ],
            [CLIENT_MAC, "10.9.0.2", kind, detail]
        );
    }
}
