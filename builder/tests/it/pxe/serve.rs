//! `cias-builder pxe serve` and a client, in network namespaces.

use std::io::{BufRead, BufReader};
use std::process::{Child, ChildStderr, Command, Output, Stdio};

use cias_host::needs_root;

use crate::bench::TestBench;

/// The client's MAC address.
const MAC: &str = "52:54:00:ca:00:0a";
/// The server's address.
const SERVER: &str = "10.9.0.1";

/// Two connected network namespaces, which are deleted on drop.
struct TestNetwork(String);

impl TestNetwork {
    fn new(name: &str) -> Self {
        let lan = Self(format!("cias-{name}-{}", std::process::id()));
        let server = lan.name("s");
        let client = lan.name("c");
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
        lan
    }

    fn name(&self, end: &str) -> String {
        format!("{}-{end}", self.0)
    }

    fn inside(&self, end: &str) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.name(end)]);
        command
    }

    /// Starts `pxe serve` on `dir`, and returns the process and its standard error.
    fn serve(
        &self,
        bench: &TestBench,
        dir: &str,
        more: &[&str],
    ) -> (Child, BufReader<ChildStderr>) {
        let mut child = self
            .inside("s")
            .args([
                env!("CARGO_BIN_EXE_cias-builder"),
                "pxe",
                "serve",
                dir,
                "--interface",
                "lan",
            ])
            .args(more)
            .current_dir(bench.path())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let stderr = BufReader::new(child.stderr.take().unwrap());
        (child, stderr)
    }

    /// Fetches `path` with wget in the client's namespace.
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

impl Drop for TestNetwork {
    fn drop(&mut self) {
        for end in ["s", "c"] {
            let _ = Command::new("ip")
                .args(["netns", "delete", &self.name(end)])
                .status();
        }
    }
}

fn line(stderr: &mut impl BufRead) -> String {
    let mut line = String::new();
    stderr.read_line(&mut line).unwrap();
    line
}

#[test]
fn a_listed_server_gets_menu_iso_and_site_and_serve_exits_cleanly() {
    needs_root!();
    let bench = super::made();
    let lan = TestNetwork::new("get");
    let (mut child, mut stderr) = lan.serve(&bench, "net", &["--allow", MAC]);
    assert!(line(&mut stderr).contains("on the list: 1,"));
    let menu = String::from_utf8(lan.get("boot.ipxe?memory=").stdout).unwrap();
    assert!(
        menu.contains(&format!("initrd http://{SERVER}/image.cpio")),
        "{menu}"
    );
    assert!(lan.get("image.cpio").stdout == bench.bytes("net/served/image.cpio"));
    let site = lan.get("site.cpio").stdout;
    let private = bench.bytes("net/private/site.bin");
    assert!(site.windows(private.len()).any(|part| part == private));
    assert!(!lan.get("private/site.bin").status.success());
    // The boot check reports an installed system by fetching this file.
    let fetched = lan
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
    assert!(lan.processes().is_empty(), "dnsmasq runs on");
    let is_step = |what: &&str| what.starts_with("has ") && !what.contains("100%");
    let messages = events
        .lines()
        .filter_map(|line| line.split_once(" 10.9.0.2 "))
        .map(|(_, what)| what);
    let messages: Vec<&str> = messages.filter(|what| !is_step(what)).collect();
    let wanted = [
        "installs",
        "has 100% of the image",
        "was given the site's data, and may get them 0 times more",
        "starts its installed system",
    ];
    assert_eq!(messages, wanted, "{events}");
}

#[test]
fn dnsmasq_does_not_outlive_a_killed_builder() {
    needs_root!();
    let bench = super::made();
    let lan = TestNetwork::new("kill");
    let (mut child, mut stderr) = lan.serve(&bench, "net", &[]);
    assert!(line(&mut stderr).contains("on the list: 0,"));
    child.kill().unwrap();
    child.wait().unwrap();
    // The kernel signals dnsmasq at once, but it takes a moment to exit.
    let end = std::time::Instant::now() + std::time::Duration::from_secs(20);
    while !lan.processes().is_empty() {
        assert!(std::time::Instant::now() < end, "dnsmasq runs on");
        std::thread::yield_now();
    }
}

#[test]
fn a_second_serve_and_a_port_in_use_are_reported() {
    needs_root!();
    let bench = super::made();
    let lan = TestNetwork::new("port");
    let copied = Command::new("cp")
        .args(["-a", "net", "other"])
        .current_dir(bench.path())
        .status()
        .unwrap();
    assert!(copied.success());
    let (mut first, mut stderr) = lan.serve(&bench, "net", &[]);
    assert!(line(&mut stderr).contains("serving build"));
    for (dir, code, wanted) in [
        ("net", 6, "another `pxe serve` works with net"),
        ("other", 1, "can't have port 80 of 10.9.0.1"),
    ] {
        let (mut second, stderr) = lan.serve(&bench, dir, &[]);
        let stderr: String = stderr.lines().map(|line| line.unwrap() + "\n").collect();
        assert!(
            second.wait().unwrap().code() == Some(code) && stderr.contains(wanted),
            "{stderr}"
        );
    }
    first.kill().unwrap();
    first.wait().unwrap();
}

#[test]
fn addresses_are_assigned_only_with_the_dhcp_option() {
    needs_root!();
    let bench = super::made();
    let lan = TestNetwork::new("dhcp");
    // dnsmasq spends three seconds checking whether an address is in use.
    for (more, tries, given) in [
        (&[][..], "2", false),
        (&["--dhcp", "10.9.0.10-10.9.0.20"], "10", true),
    ] {
        let (mut child, mut stderr) = lan.serve(&bench, "net", more);
        assert!(line(&mut stderr).contains("serving build"));
        // Wait two seconds for each request, and do not configure the address.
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
        let asked = lan.inside("c").arg("busybox").args(words).output().unwrap();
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
