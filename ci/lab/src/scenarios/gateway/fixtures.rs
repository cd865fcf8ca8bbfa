//! What the scenario needs besides servers: the gateway's image, QEMU for the nodes, and web
//! servers.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::{fs, process};

use anyhow::{Context, Result, ensure};
use cias_builder::commands::gateway_image;
use cias_builder::commands::gateway_image::{
    DEBIAN_PACKAGES, GatewayImageArgs, GatewayImageReport,
};
use cias_host::interrupt::Interrupt;
use cias_host::runner::{Command, HostRunner, Runner};
use nix::sched::{CloneFlags, unshare};

use crate::cache;
use crate::context::Lab;
use crate::net::{LAB_ADDRESS, LabNetwork};
use crate::rack::RackServer;

const QEMU: &str = "/usr/bin/qemu-system-x86_64";

/// Puts a tap device on the node's bridge, whose address must not become that of the device.
const PLUG_SCRIPT: &str = "#!/bin/sh\nexec /usr/sbin/ip link set \"$1\" address \"fe:00:00:00:00:0${1#tap}\" mtu \"$(cat /sys/class/net/vmbr0/mtu)\" master vmbr0 up\n";

/// The sources that determine the slow part of the image.
const RECIPE_SOURCES: [&str; 2] = [
    include_str!("../../../../../builder/src/commands/gateway_image/debian.rs"),
    include_str!("../../../../../overlay/gateway/finish.sh"),
];

fn stdout_of(program: &str, args: &[&str]) -> Result<String> {
    Ok(HostRunner::unrestricted()
        .run(&Command::new(program).args(args.iter().copied()))?
        .stdout)
}

/// Makes the image with the program under test. Debian is installed once for each set of versions.
pub(crate) fn build_gateway_image(lab: &Lab) -> Result<GatewayImageReport> {
    let policy = stdout_of(
        "apt-cache",
        &[&["policy", "linux-image-cloud-amd64"], &DEBIAN_PACKAGES[..]].concat(),
    )?;
    let versions: String = policy
        .lines()
        .filter(|line| line.contains("Candidate:"))
        .collect();
    let directory = lab.directory.join("gateway-image");
    cache::ensure(
        &directory,
        &[RECIPE_SOURCES.concat().into(), versions.into()],
        || Ok(()),
    )?;

    // This machine's own package sources, whatever they are.
    let lists = "grep -slE '^(deb |URIs:)' /etc/apt/sources.list.d/*.sources /etc/apt/sources.list | head -n 1";
    let args = GatewayImageArgs {
        out: directory.join("gateway.vma.gz"),
        sources: Some(stdout_of("sh", &["-c", lists])?.trim().into()),
        system: Some(directory.join("system")),
        force: true,
        json: false,
        firstboot: None,
    };

    let program = fs::read(&lab.programs.firstboot)?;
    gateway_image::make_image(&args, &program, &Interrupt::default())
}

/// Gives a server this machine's QEMU, with which its stand-in for `qm` really runs guests.
pub(crate) fn install_qemu(server: &RackServer) -> Result<()> {
    let libraries = stdout_of("ldd", &[QEMU])?;
    // The C library belongs to the loader, which is the node's own.
    let libraries = libraries
        .lines()
        .filter(|line| !line.contains("libc.so"))
        .filter_map(|line| line.split(' ').nth(2));
    let firmware = [
        "/usr/share/seabios/bios-256k.bin",
        "/usr/share/qemu/kvmvapic.bin",
    ];
    for path in libraries.chain(firmware).map(Path::new) {
        let to = PathBuf::from("/opt/qemu").join(path.file_name().context("a file has a name")?);
        server.write_file(&to.to_string_lossy(), 0o644, fs::read(path)?)?;
    }
    server.write_file("/opt/qemu/qemu", 0o755, fs::read(QEMU)?)?;
    server.write_file("/opt/qemu/plug", 0o755, PLUG_SCRIPT)
}

/// Answers each request with `body`, as long as the lab runs.
pub(crate) fn serve_http(listener: TcpListener, body: Vec<u8>) {
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            // Reads up to the end of the request's header, whose content does not matter.
            let _ = BufReader::new(&client)
                .lines()
                .map_while(Result::ok)
                .find(String::is_empty);
            let head = format!("HTTP/1.0 200 OK\r\nContent-Length: {}\r\n\r\n", body.len());
            // A client that has gone is no fault of this server.
            let _ = client
                .write_all(head.as_bytes())
                .and_then(|()| client.write_all(&body));
        }
    });
}

/// A stand-in for a guest at `address`: port 80 in a network namespace of its own, which lasts as
/// long as the listener.
pub(crate) fn listen_as_guest(net: &LabNetwork, address: &str) -> Result<TcpListener> {
    let lab = net.name();
    let port = format!("g-{address}");
    let lines = [
        format!("link add eth0 type veth peer name {port} netns {lab}"),
        format!("-n {lab} link set {port} master lan up"),
        format!("address add {address}/8 dev eth0"),
        "link set eth0 up".to_owned(),
        format!("route add default via {LAB_ADDRESS}"),
    ];

    net.enter(|| {
        unshare(CloneFlags::CLONE_NEWNET)?;
        for line in &lines {
            ensure!(
                process::Command::new("ip")
                    .args(line.split(' '))
                    .status()?
                    .success(),
                "`ip {line}` failed"
            );
        }
        Ok(TcpListener::bind((address, 80))?)
    })
}
