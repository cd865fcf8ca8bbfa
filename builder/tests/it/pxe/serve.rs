//! `cias-builder pxe serve`, with a client in a network of their own.

use std::io::{BufRead, BufReader};
use std::process::{Child, ChildStderr, Command, Output, Stdio};

use cias_host::needs_root;

use crate::bench::Bench;

/// The client's MAC address.
const MAC: &str = "52:54:00:ca:00:0a";
/// The server's address.
const SERVER: &str = "10.9.0.1";

/// Two network namespaces with a cable in between; they are gone when this is dropped.
struct Wire(String);

impl Wire {
    fn new(name: &str) -> Self {
        let wire = Self(format!("cias-{name}-{}", std::process::id()));
        let server = wire.name("s");
        let client = wire.name("c");
        for line in [
            format!("netns add {server}"),
            format!("netns add {client}"),
            format!("-n {server} link set lo up"),
            format!("-n {server} link add lan type veth peer name eth0 netns {client}"),
            format!("-n {server} address add {SERVER}/24 dev lan"),
            format!("-n {server} link set lan up"),
            format!("-n {client} address add 10.9.0.2/24 dev eth0"),
            format!("-n {client} link set eth0 address {MAC} up"),
        ] {
            assert!(
                Command::new("ip")
                    .args(line.split(' '))
                    .status()
                    .unwrap()
                    .success(),
                "ip {line}"
            );
        }
        wire
    }

    fn name(&self, end: &str) -> String {
        format!("{}-{end}", self.0)
    }

    fn inside(&self, end: &str) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.name(end)]);
        command
    }

    /// `pxe serve` of a folder of the bench, and what it says.
    fn serve(&self, bench: &Bench, folder: &str, more: &[&str]) -> (Child, BufReader<ChildStderr>) {
        let mut child = self
            .inside("s")
            .args([
                env!("CARGO_BIN_EXE_cias-builder"),
                "pxe",
                "serve",
                folder,
                "--interface",
                "lan",
            ])
            .args(more)
            .current_dir(bench.path())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let said = BufReader::new(child.stderr.take().unwrap());
        (child, said)
    }

    /// What the client gets; fails as wget does.
    fn get(&self, path: &str) -> Output {
        let url = format!("http://{SERVER}/{path}");
        self.inside("c")
            .args(["wget", "-q", "-t", "1", "-T", "20", "-O", "-", &url])
            .output()
            .unwrap()
    }

    /// Ids of the processes in the server's network.
    fn processes(&self) -> Vec<u8> {
        Command::new("ip")
            .args(["netns", "pids", &self.name("s")])
            .output()
            .unwrap()
            .stdout
    }
}

impl Drop for Wire {
    fn drop(&mut self) {
        for end in ["s", "c"] {
            let _ = Command::new("ip")
                .args(["netns", "delete", &self.name(end)])
                .status();
        }
    }
}

fn line(said: &mut impl BufRead) -> String {
    let mut line = String::new();
    said.read_line(&mut line).unwrap();
    line
}

#[test]
fn a_listed_server_gets_menu_image_and_site_and_the_end_is_clean() {
    needs_root!();
    let bench = super::made();
    let wire = Wire::new("get");
    let (mut child, mut said) = wire.serve(&bench, "net", &["--allow", MAC]);
    assert!(line(&mut said).contains("on the list: 1,"));
    let menu = String::from_utf8(wire.get("boot.ipxe?memory=").stdout).unwrap();
    assert!(
        menu.contains(&format!("initrd http://{SERVER}/image.cpio")),
        "{menu}"
    );
    assert!(wire.get("image.cpio").stdout == bench.bytes("net/served/image.cpio"));
    let site = wire.get("site.cpio").stdout;
    let private = bench.bytes("net/private/site.bin");
    assert!(site.windows(private.len()).any(|part| part == private));
    assert!(!wire.get("private/site.bin").status.success());
    // The guard tells so by a file that it fetches.
    let fetched = wire
        .inside("c")
        .args([
            "busybox",
            "tftp",
            "-g",
            "-l",
            "/dev/null",
            "-r",
            "installed",
            SERVER,
        ])
        .status();
    assert!(fetched.unwrap().success());
    let mut events = String::new();
    let mut out = BufReader::new(child.stdout.take().unwrap());
    while !events.contains("starts its installed system") {
        assert!(out.read_line(&mut events).unwrap() > 0, "{events}");
    }
    assert!(
        Command::new("kill")
            .args(["-INT", &child.id().to_string()])
            .status()
            .unwrap()
            .success()
    );
    let status = child.wait().unwrap();
    assert!(status.success(), "{status}");
    assert!(wire.processes().is_empty(), "dnsmasq runs on");
    let is_step = |what: &&str| what.starts_with("has ") && !what.contains("100%");
    let told = events
        .lines()
        .filter_map(|line| line.split_once(" 10.9.0.2 "))
        .map(|(_, what)| what);
    let told: Vec<&str> = told.filter(|what| !is_step(what)).collect();
    let wanted = [
        "installs",
        "has 100% of the image",
        "was given the site's data, and may get them 0 times more",
        "starts its installed system",
    ];
    assert_eq!(told, wanted, "{events}");
}

#[test]
fn dnsmasq_does_not_outlive_a_program_that_was_killed() {
    needs_root!();
    let bench = super::made();
    let wire = Wire::new("kill");
    let (mut child, mut said) = wire.serve(&bench, "net", &[]);
    assert!(line(&mut said).contains("on the list: 0,"));
    child.kill().unwrap();
    child.wait().unwrap();
    // The kernel ends it at once, but a process takes a moment to go.
    let end = std::time::Instant::now() + std::time::Duration::from_secs(20);
    while !wire.processes().is_empty() {
        assert!(std::time::Instant::now() < end, "dnsmasq runs on");
        std::thread::yield_now();
    }
}

#[test]
fn a_second_one_and_a_port_that_is_taken_are_told() {
    needs_root!();
    let bench = super::made();
    let wire = Wire::new("port");
    let copied = Command::new("cp")
        .args(["-a", "net", "other"])
        .current_dir(bench.path())
        .status()
        .unwrap();
    assert!(copied.success());
    let (mut first, mut said) = wire.serve(&bench, "net", &[]);
    assert!(line(&mut said).contains("serving build"));
    for (folder, code, wanted) in [
        ("net", 6, "another `pxe serve` works with net"),
        ("other", 1, "can't have port 80 of 10.9.0.1"),
    ] {
        let (mut second, said) = wire.serve(&bench, folder, &[]);
        let said: String = said.lines().map(|line| line.unwrap() + "\n").collect();
        assert!(
            second.wait().unwrap().code() == Some(code) && said.contains(wanted),
            "{said}"
        );
    }
    first.kill().unwrap();
    first.wait().unwrap();
}

#[test]
fn addresses_are_given_only_where_that_was_asked_for() {
    needs_root!();
    let bench = super::made();
    let wire = Wire::new("dhcp");
    // dnsmasq asks for three seconds whether an address is taken.
    for (more, tries, given) in [
        (&[][..], "2", false),
        (&["--dhcp", "10.9.0.10-10.9.0.20"], "10", true),
    ] {
        let (mut child, mut said) = wire.serve(&bench, "net", more);
        assert!(line(&mut said).contains("serving build"));
        // Two seconds for each question, and no change of the address.
        let words = [
            "udhcpc",
            "-i",
            "eth0",
            "-n",
            "-q",
            "-f",
            "-t",
            tries,
            "-T",
            "2",
            "-s",
            "/bin/true",
        ];
        let asked = wire
            .inside("c")
            .arg("busybox")
            .args(words)
            .output()
            .unwrap();
        assert_eq!(
            asked.status.success(),
            given,
            "{}",
            String::from_utf8_lossy(&asked.stderr)
        );
        child.kill().unwrap();
        child.wait().unwrap();
    }
}
