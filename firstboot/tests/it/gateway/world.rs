//! A whole site in namespaces, with LAN and WAN on one switch, as in the original plan. Needs root.
//!
//! The processes see an in-memory overlay of the host's root, so the gateway can use its real paths
//! and create accounts. Everything ends when the first process loses its standard input.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;

use cias_gateway::{appliance, script};

use super::{CommandResult, EXAMPLE};
use crate::support::network::wait_or_report;
use crate::support::{has_ended, program};

/// A client's host and source address.
pub type Client = (&'static str, &'static str);

pub const INTERNET: Client = ("outside", "203.0.113.1");
pub const ADMIN: Client = ("outside", "192.168.56.50");
pub const WORKPLACE: Client = ("outside", "192.168.7.7");
pub const BLACKLISTED: Client = ("outside", "198.51.100.66");
pub const MASTER: Client = ("founder", "10.254.0.254");
pub const FOUNDER: Client = ("founder", "10.254.0.1");
pub const NODE: Client = ("node", "10.254.1.2");
pub const NAS: Client = ("nas", "10.253.1.1");
pub const VM101: Client = ("vm101", "10.0.1.1");
pub const VM205: Client = ("vm205", "10.0.2.5");
pub const VM10501: Client = ("vm10501", "10.10.5.1");

/// The hosts on the LAN, and the ports on which they send a greeting.
const LAN_HOSTS: [(Client, &str); 6] = [
    (FOUNDER, "22 8006"),
    (NODE, "22"),
    (NAS, "22"),
    (VM101, "22"),
    (VM205, "22 3389 7007"),
    (VM10501, "22"),
];

/// The first process, which sets the namespaces up. `$1` is the program under test.
const INIT_SCRIPT: &str = r#"set -e
exec 3<"$1"
mount -t tmpfs world /mnt
mkdir /mnt/upper /mnt/work /mnt/root
mount -t overlay world -o lowerdir=/,upperdir=/mnt/upper,workdir=/mnt/work /mnt/root
cd /mnt/root
mount -t proc proc proc
mount -t tmpfs run run
mount -t tmpfs dev dev
for name in null zero random urandom; do touch dev/$name; mount --bind /dev/$name dev/$name; done
install -m 755 /proc/self/fd/3 usr/sbin/cias-firstboot
pivot_root . mnt
umount -l /mnt
rm -rf /etc/cias-router
ln -sf cias-firstboot /usr/sbin/cias
ip link add name wire type bridge
ip link set wire up
plug() {
    [ -e /run/netns/$1 ] || ip netns add $1
    ip -n $1 link set lo up
    ip link add name $1-$2 up master wire type veth peer name $2 netns $1
}
plug gate lan0
plug gate wan0
for host in outside founder node nas vm101 vm205 vm10501 stranger; do
    plug $host eth0
    ip -n $host link set eth0 up
done
echo ready
read -r _ || :
"#;

/// A web server that answers with its host, the path, the proxy's headers and the peer's address.
const WEB_SERVER_SCRIPT: &str = r#"#!/bin/sh
read -r _ path _ || exit 0
while read -r name value && [ -n "$value" ]; do
    case $name in [Xx]-[Ff]orwarded-*) told="$told ${value%?}" ;; esac
done
printf 'HTTP/1.0 200 OK\r\n\r\n%s' "$1 $path$told from $SOCAT_PEERADDR"
"#;

/// The running site. Its host `gate` is the gateway VM, `outside` is the upstream router with the
/// Internet behind it, and `stranger` is a host without an address.
pub struct World {
    init: Child,
}

impl Drop for World {
    fn drop(&mut self) {
        drop(self.init.stdin.take());
        let _ = self.init.wait();
    }
}

impl World {
    /// Starts the hosts and their servers, and an appliance that has no configuration yet.
    pub fn new() -> Self {
        let mut init = Command::new("unshare")
            .args([
                "--net",
                "--mount",
                "--uts",
                "--pid",
                "--kill-child",
                "sh",
                "-c",
                INIT_SCRIPT,
                "sh",
            ])
            .arg(env!("CARGO_BIN_EXE_cias-firstboot"))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut first_line = String::new();
        BufReader::new(init.stdout.take().unwrap())
            .read_line(&mut first_line)
            .unwrap();
        assert_eq!(first_line, "ready\n", "the namespaces could not be made");

        let world = Self { init };
        world.write(appliance::APPLIANCE_MARKER, "");
        world.write_program("/run/web", WEB_SERVER_SCRIPT);

        let links = script::SCRIPT_NAMES.map(|name| {
            format!(
                "ln -s /usr/sbin/cias-firstboot {}/{name}",
                script::SCRIPT_DIR
            )
        });
        world
            .gate(&format!(
                "mkdir -p {}; {}",
                script::SCRIPT_DIR,
                links.join("; ")
            ))
            .ok();

        world.populate();
        world
    }

    /// Like [`World::new`], with `text` applied as configuration.
    pub fn with(text: &str) -> Self {
        let world = Self::new();
        world.certificate("/etc/cias-router/certs/site.pem", "www.example.com");
        world.apply(text).ok();
        world
    }

    /// A site with the example applied, shared by all tests that change nothing.
    pub fn shared() -> &'static Self {
        static SHARED: OnceLock<World> = OnceLock::new();
        SHARED.get_or_init(|| Self::with(EXAMPLE))
    }

    /// Gives the hosts their addresses, and starts their servers.
    fn populate(&self) {
        let greet = |host: &str, ports: &str| {
            let greeting = format!("SYSTEM:\"echo {host} $port from \\$SOCAT_PEERADDR; cat\"");
            format!(
                "for port in {ports}; do socat TCP4-LISTEN:$port,fork,reuseaddr {greeting} >/dev/null 2>&1 & done"
            )
        };
        for ((host, address), ports) in LAN_HOSTS {
            let nic_setup =
                format!("ip address add {address}/8 dev eth0; ip route add default via 10.0.0.254");
            let web = format!(
                "socat TCP4-LISTEN:80,fork,reuseaddr 'EXEC:/run/web {host}' >/dev/null 2>&1 &"
            );
            self.on(
                host,
                &format!(
                    "{nic_setup}; {}; {web} echo $! >/run/web-{host}.pid",
                    greet(host, ports)
                ),
            )
            .ok();
        }

        self.on("founder", "ip address add 10.254.0.254/32 dev eth0")
            .ok();
        // The upstream router also plays the Internet behind it.
        let nic_setup =
            "ip address add 192.168.56.1/24 dev eth0; ip address add 192.168.56.50/24 dev eth0";
        let remote_addresses = "for far in 192.168.7.7 198.51.100.66 $(seq -f 203.0.113.%g 8); do ip address add $far dev lo; done";
        self.on(
            "outside",
            &format!("{nic_setup}; {remote_addresses}; {}", greet("outside", "7")),
        )
        .ok();
        for (host, ports) in LAN_HOSTS.map(|((host, _), ports)| (host, format!("80 {ports}"))) {
            self.wait_for_listeners(host, &ports);
        }

        self.wait_for_listeners("outside", "7");
        self.upstream_dns("");
    }

    /// Starts the upstream router's resolver, or restarts it with more options for dnsmasq. The
    /// resolver has an address for every name outside `example.com`.
    pub fn upstream_dns(&self, options: &str) {
        let running = self.read("/run/upstream.pid");
        if !running.is_empty() {
            self.end(running.trim());
        }

        let names = "--no-resolv --no-hosts --address=/#/192.0.2.9 --local=/example.com/";
        let listener = "--bind-interfaces --listen-address=192.168.56.1";
        let start =
            format!("dnsmasq -C /dev/null -x /run/upstream.pid {listener} {names} {options}");
        self.on("outside", &start).ok();
    }

    /// Waits until something listens on each of these ports, by TCP or UDP.
    pub fn wait_for_listeners(&self, host: &str, ports: &str) {
        let listeners = || self.on(host, "ss -Hltun").ok();
        let has_all = |found: String| {
            ports
                .split(' ')
                .all(|port| found.contains(&format!(":{port} ")))
        };
        wait_or_report(
            || format!("{ports} on {host}: {}", listeners()),
            || has_all(listeners()).then_some(()),
        );
    }

    /// The path by which the test process reaches a file of this site.
    pub fn path(&self, path: &str) -> PathBuf {
        format!("/proc/{}/root{path}", self.init.id()).into()
    }

    pub fn write(&self, path: &str, text: &str) {
        std::fs::create_dir_all(self.path(path).parent().unwrap()).unwrap();
        std::fs::write(self.path(path), text).unwrap();
    }

    pub fn write_program(&self, path: &str, text: &str) {
        program::write(&self.path(path), text);
    }

    /// Reads a file; a missing file is empty.
    pub fn read(&self, path: &str) -> String {
        std::fs::read_to_string(self.path(path)).unwrap_or_default()
    }

    /// Moves the calling thread into the network of `host`.
    pub fn enter(&self, host: &str) {
        let network = File::open(self.path(&format!("/run/netns/{host}"))).unwrap();
        nix::sched::setns(network, nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
    }

    /// Runs a shell command on `host`.
    pub fn on(&self, host: &str, line: &str) -> CommandResult {
        let namespace =
            |kind: &str, name: &str| format!("--{kind}=/proc/{}/ns/{name}", self.init.id());
        let mut command = Command::new("nsenter");
        command.args([
            namespace("mount", "mnt"),
            namespace("uts", "uts"),
            namespace("pid", "pid_for_children"),
        ]);
        command.arg(format!(
            "--net={}",
            self.path(&format!("/run/netns/{host}")).display()
        ));

        // Keep the user's proxy settings away from curl.
        command
            .env_clear()
            .env("PATH", "/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin");
        CommandResult::of(command.args(["sh", "-ec", line]))
    }

    /// Runs a shell command in the gateway.
    pub fn gate(&self, line: &str) -> CommandResult {
        self.on("gate", line)
    }

    /// Starts a daemon, and returns its process id. Its output goes to `/run/HOST.log`.
    pub fn start(&self, host: &str, line: &str) -> String {
        self.on(host, &format!("{line} >>/run/{host}.log 2>&1 & echo $!"))
            .ok()
    }

    /// Kills a process of this site, and waits until it is gone.
    pub fn end(&self, pid: &str) {
        self.gate(&format!("kill -9 {pid}")).ok();
        let is_gone = || has_ended(self.path(&format!("/proc/{pid}")));
        self.until("the end of a process", is_gone);
    }

    /// Waits until the condition holds. A timeout shows the gateway's log.
    pub fn until(&self, what: &str, mut holds: impl FnMut() -> bool) {
        wait_or_report(
            || format!("{what}: {}", self.read("/run/gate.log")),
            || holds().then_some(()),
        );
    }

    /// `cias gateway apply` in the gateway.
    pub fn apply(&self, text: &str) -> CommandResult {
        self.write("/run/new.toml", text);
        self.gate("cias gateway apply /run/new.toml")
    }

    /// Makes a certificate for `name` with its key in `file`.
    pub fn certificate(&self, file: &str, name: &str) {
        let key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout -";
        let name = format!("-subj /CN={name} -addext subjectAltName=DNS:{name}");
        self.write(
            file,
            &(self.gate(&format!("openssl req -x509 {key} {name}")).ok() + "\n"),
        );
    }

    /// The body and the status that curl gets.
    pub fn curl(&self, (host, from): Client, arguments: &str) -> String {
        self.on(
            host,
            &format!("curl -s -m 60 --interface {from} -w ' %{{http_code}}' {arguments}"),
        )
        .out
    }

    /// What the proxy answers for `name`.
    pub fn page(&self, client: Client, name: &str) -> String {
        self.curl(client, &format!("-H 'Host: {name}' http://192.168.56.104/"))
    }

    /// The greeting of the server behind `endpoint`: its host, its port, and the client's address.
    pub fn greeting(&self, (host, from): Client, endpoint: &str) -> String {
        self.on(
            host,
            &format!("socat -t 60 - TCP4:{endpoint},bind={from},connect-timeout=60"),
        )
        .out
    }

    /// Whether connecting fails. A dropped packet can only be detected by a timeout.
    pub fn is_closed(&self, (host, from): Client, endpoint: &str) -> bool {
        let result = self.on(
            host,
            &format!("socat -t 0 - TCP4:{endpoint},bind={from},connect-timeout=0.7"),
        );
        result.code != 0
            && ["timed out", "refused"]
                .iter()
                .any(|why| result.err.contains(why))
    }

    pub fn dig(&self, (host, from): Client, arguments: &str) -> String {
        self.on(host, &format!("dig -b {from} +time=20 {arguments}"))
            .out
    }

    /// The address of `name` in the LAN's DNS.
    pub fn lookup(&self, name: &str) -> String {
        self.dig(VM101, &format!("+short @10.0.0.254 {name}"))
    }

    /// Starts the gateway's sshd. Returns a function from a source address to an ssh command line.
    pub fn sshd(&self) -> impl Fn(&str) -> String {
        let keys =
            "ssh-keygen -q -t ecdsa -N '' -f /run/id; cp /run/id.pub /run/keys; mkdir -p /run/sshd";
        let options = "-f /dev/null -h /run/id -o AuthorizedKeysFile=/run/keys -o StrictModes=no -o UsePAM=yes";
        self.gate(&format!("{keys}; /usr/sbin/sshd {options}")).ok();
        self.wait_for_listeners("gate", "22");
        |from| {
            let trust =
                "-o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=error";
            format!(
                "ssh -F /dev/null -i /run/id -o BatchMode=yes {trust} -b {from} root@10.0.0.254"
            )
        }
    }
}
