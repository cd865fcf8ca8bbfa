//! `cias-builder try`, with servers that boot nothing. The lab's `try` and `pve9-try` install one.

mod bench;
mod nic;

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};

use cias_host::needs_program;
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use self::bench::{RunningTrial, built, command, write_site};
use self::nic::{ACK, FIN, FakeNic, RELAY, RST, SYN, WORKSTATION};
use crate::bench::{HASH, assert_refused};
use crate::program;
use crate::pxe::network::eventually;

#[test]
fn a_trial_that_cannot_pass_is_refused_before_it_starts() {
    needs_program!("qemu-system-x86_64");
    let bench = built("");
    let before = bench.names();
    let refused = |line: &str, code, wanted| {
        let output = command(&bench, line).arg("--timeout=1s").output().unwrap();
        assert_refused(&bench, &output, code, wanted, &before);
    };

    refused("in.iso", 3, "use one that cias-builder has built");
    refused(
        "out.iso --servers=2 --until=takeover",
        2,
        "needs three servers",
    );
    refused("out.iso --servers=10", 2, "give --servers 9");
    refused("out.iso --memory=4000000000", 5, "lower --memory");
    refused("out.iso --memory=512 --disk-dir=/proc", 5, "has 0 free");
    refused("out.iso --report=bin", 5, "exists already");
    program::write(
        &bench.path().join("bin/qemu-system-x86_64"),
        "#!/bin/sh\necho QEMU emulator version 6.2.0\n",
    );
    refused("out.iso", 4, "found QEMU 6.2.0, wanted 7.2");

    for (site, code, wanted) in [
        ("[status_page]\nenable = false", 2, "--until installed"),
        ("[enrol]\nmode = 'approve'", 2, "cias enrol"),
        (
            "[ceph]\nenable = true\nrelease = 'squid'\n[moosefs]\nenable = false",
            2,
            "--allow-repositories",
        ),
        ("ports.only = ['ixgbe']", 3, "fits the ports ixgbe"),
        (
            "[install.disk]\npath = '/dev/nvme*'\nmodel = 'X'",
            3,
            "fits install.disk",
        ),
    ] {
        write_site(&bench, site);
        let output = bench.run(&["customize", "out.iso", "--site", "site.toml"]);
        assert!(output.status.success(), "{output:?}");
        refused("out.iso", code, wanted);
    }
}

#[test]
fn servers_get_the_hardware_that_the_site_names_and_a_signal_leaves_nothing() {
    needs_program!("qemu-system-x86_64");
    let bench = built(
        "ports.only = ['ixgbe', 'enp65s0f1']\n[role.founder]\nserial = 'B,2'\n\
         [[networks]]\nname = 'x'\ncarries = ['guests']\nports = ['02:00:00:00:00:0a', '02:00:00:00:00:0b']\n\
         [[nodes.machine]]\nmac = '02:00:00:00:00:0a'\n\
         install.disk = { path = '/dev/nvme0n1', second_path = '/dev/nvme2n1' }\n\
         [[nodes.machine]]\nserial = 'B,2'\n\
         install.disk = { serial = 'S,1', second_serial = 'S2', model = 'WDC *' }",
    );
    let mut trial = RunningTrial::start(&bench, 2, |it| it);
    let names = bench.names();
    let founder = trial.monitor(1, "info qtree").unwrap();
    for wanted in ["\"S,1\"", "\"S2\"", "\"WDC X\"", "00:00:0b\""] {
        assert!(founder.contains(wanted), "{wanted} in {founder}");
    }
    let other = trial.monitor(2, "info qtree").unwrap();
    assert!(other.contains("00:00:0a\""), "{other}");
    assert_eq!(other.matches("dev: nvme,").count(), 3, "{other}");

    // It is the firmware that numbers the buses.
    trial.monitor(1, "cont").unwrap();
    assert!(eventually(|| trial
        .monitor(1, "info pci")
        .unwrap()
        .contains("Bus 65, device   0, function 1")));
    trial.signal(Signal::SIGINT);
    assert_eq!(trial.finish(130)["error"]["class"], "interrupted");

    let trial = RunningTrial::start(&bench, 1, |it| it);
    trial.signal(Signal::SIGKILL);
    trial.assert_no_qemu_is_left();
    assert_eq!(bench.names(), names);
}

#[test]
fn a_failure_leaves_a_report_without_secrets() {
    needs_program!("qemu-system-x86_64");
    let bench = built("");
    let secrets = cias_site::load(&bench.path().join("site.toml"))
        .unwrap()
        .site
        .secrets;
    let secrets = [
        &secrets.key,
        &secrets.vrrp_password,
        secrets.join_key.lines().nth(1).unwrap(),
        HASH,
    ];
    let leak = secrets.join(" ");

    let mut trial = RunningTrial::start(&bench, 1, |it| it);
    trial.print(1, &format!("cias: {leak}\n*** The installation stopped: no disk {leak}\n*** Fix it.\nPress Enter for a shell\nend of the logs"));
    let result = trial.finish(1);
    assert_eq!(result["passed"], false);
    assert_eq!(result["report"], "report");
    assert!(bench.bytes("report/server-1.png").starts_with(b"\x89PNG"));

    let text = |name| String::from_utf8(bench.bytes(name)).unwrap();
    for name in [
        "out",
        "log",
        "report/result.json",
        "report/progress.log",
        "report/server-1.console.log",
        "report/site.toml",
    ] {
        assert!(text(name).contains("[redacted]"), "{name}");
        assert!(
            secrets.iter().all(|secret| !text(name).contains(secret)),
            "{name}"
        );
    }

    fs::remove_dir_all(bench.path().join("report")).unwrap();
    let mut trial = RunningTrial::start(&bench, 1, |it| it.arg("--until=installed"));
    trial.reboot(1);
    trial.finish(1);
    trial.wait_for("before it was installed");

    fs::remove_dir_all(bench.path().join("report")).unwrap();
    let mut trial = RunningTrial::start(&bench, 1, |it| it.arg("--timeout=1s"));
    trial.finish(6);
    trial.wait_for("server 1 is not installed");
}

/// Without its restriction, QEMU would take the workstation's address for 127.0.0.1.
fn assert_workstation_is_unreachable(nic: &FakeNic) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    assert_eq!(
        nic.connect(WORKSTATION, listener.local_addr().unwrap().port())
            .flags,
        RST | ACK
    );
    assert!(listener.accept().is_err());
}

#[test]
fn servers_hear_each_other_and_a_router_and_reach_nothing_else() {
    needs_program!("qemu-system-x86_64");
    let bench = built("");
    let trial = RunningTrial::start(&bench, 2, |it| it);
    let nic = FakeNic::plug_in(&trial, 1);
    let arp_sender = || nic.receive().unwrap()[28..32].to_vec();
    nic.ask_for(1);
    assert_eq!(arp_sender(), [192, 0, 2, 1]);
    let _other = FakeNic::plug_in(&trial, 2);
    assert_eq!(arp_sender(), [192, 0, 2, 12]);

    nic.send_ip(2, 1, &[8, 0, 0xf7, 0xfe, 0, 0, 0, 1]);
    assert_eq!(
        nic.receive_ip(),
        Some((2, vec![0, 0, 0xff, 0xfe, 0, 0, 0, 1]))
    );
    assert_eq!(nic.resolve("deb.debian.org"), None);
    assert_workstation_is_unreachable(&nic);
}

#[test]
fn the_option_opens_downloads_from_the_repositories_and_nothing_else() {
    needs_program!("qemu-system-x86_64");
    needs_program!("curl");
    // A stand-in for the workstation's proxy, which answers each request with its first line.
    let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
    let proxy_url = format!("http://{}", proxy.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut stream in proxy.incoming().map(Result::unwrap) {
            let lines = BufReader::new(&stream).lines().map(Result::unwrap);
            let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            write!(stream, "HTTP/1.0 200 OK\r\n\r\n{}", head[0]).unwrap();
        }
    });

    let bench = built("");
    let trial = RunningTrial::start(&bench, 1, |it| {
        it.arg("--allow-repositories").env("http_proxy", proxy_url)
    });
    let mut nic = FakeNic::plug_in(&trial, 1);
    assert_eq!(nic.resolve("download.proxmox.com"), Some(RELAY));
    assert_eq!(nic.resolve("mail.example.com"), None);
    assert_workstation_is_unreachable(&nic);

    for (client, request, host, wanted) in [
        (
            21,
            "GET /a[1-2]",
            "deb.debian.org",
            "GET http://deb.debian.org/a[1-2] ",
        ),
        (22, "POST /a", "deb.debian.org", "403"),
        (23, "GET /a", "hook.example.com", "403"),
        (24, "GET http://hook.example.com/", "deb.debian.org", "403"),
    ] {
        nic.claim(client);
        let mut segment = nic.connect(RELAY, 80);
        assert_eq!(segment.flags, SYN | ACK);
        nic.answer(
            &segment,
            ACK,
            &format!("{request} HTTP/1.1\r\nHost: {host}\r\n\r\n"),
        );

        let mut response = String::new();
        while segment.flags & (FIN | RST) == 0 {
            segment = nic.receive_tcp().unwrap();
            nic.answer(&segment, ACK, "");
            response += str::from_utf8(&segment.data).unwrap();
        }
        assert!(response.contains(wanted), "{request}: {response}");
    }
}

/// The documented page, with three nodes online, and with a warning that has this `id`.
fn page_with_warning(id: &str) -> Value {
    let mut page: Value =
        serde_json::from_str(include_str!("../../../../docs/examples/status.json")).unwrap();
    page["nodes"][2] = page["nodes"][1].clone();
    page["findings"][0]["id"] = json!(id);
    page
}

#[test]
fn a_green_cluster_loses_the_server_with_the_vip_and_keeps_running_after_the_takeover() {
    needs_program!("qemu-system-x86_64");
    let bench = built("[[nas]]\nname = 'nas'\naddress = '192.0.2.5'");
    let mut trial = RunningTrial::start(&bench, 3, |it| it.arg("--keep"));
    let mut master = FakeNic::plug_in(&trial, 2);
    let mut successor = FakeNic::plug_in(&trial, 3);
    master.claim(10);
    for server in 1..=3 {
        trial.print(server, "cias: installation done");
        trial.reboot(server);
    }

    // Serves a page twice, a minute apart by its clock, and waits until each has been shown.
    let mut minute = 0;
    let mut show = |nic: &FakeNic, mut page: Value| {
        for _ in 0..2 {
            minute += 1;
            page["time"] = json!(minute * 60);
            page["health"]["summary"] = json!(format!("minute {minute}"));
            nic.serve(&page.to_string());
            trial.wait_for(&format!("minute {minute}"));
        }
    };
    let mut page = page_with_warning("backup-storage:nas");
    page["promises"][0]["state"] = json!("pending");
    show(&master, page.clone());
    show(&master, page_with_warning("backup-storage:a_mfs"));
    show(&master, page_with_warning("backup-storage:nas"));
    trial.wait_for("server 2: the power of pve-1-240 is cut");
    assert!(trial.monitor(2, "info status").is_err());

    successor.claim(10);
    show(&successor, page_with_warning("votes"));
    page["election"]["master"] = json!("pve-1-241");
    show(&successor, page.clone());
    page["promises"][0]["state"] = json!("ok");
    show(&successor, page);
    trial.wait_for("keep running until Ctrl-C");
    assert!(trial.monitor(2, "info block").unwrap().contains("d2"));
    let log = trial.log();
    assert!(
        log.find("minute 6") < log.find("is green")
            && log.find("minute 12") < log.find("has taken over"),
        "{log}"
    );

    let result: Value = serde_json::from_slice(&bench.bytes("out")).unwrap();
    assert_eq!(result["successor"], "pve-1-241");
    assert_eq!(result["isolation_findings"][0]["id"], "backup-storage:nas");
    for (name, port) in [("ssh", 22_u16), ("proxmox", 8006)] {
        let _client =
            TcpStream::connect(result["ports"]["192.0.2.10"][name].as_str().unwrap()).unwrap();
        while successor.receive_ip().unwrap().1[2..4] != port.to_be_bytes() {}
    }
    trial.signal(Signal::SIGINT);
    assert_eq!(trial.finish(0)["reached"], "takeover");
}
