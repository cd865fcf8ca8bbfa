//! A boot server and a client in network namespaces of their own.

use std::ffi::OsString;
use std::fs::{self, File};
use std::net::{Ipv4Addr, UdpSocket};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use cias_host::mac::Mac;
use cias_host::runner::HostRunner;
use cias_host::wait::Wait;
use nix::sched::{CloneFlags, setns};
use nix::sys::signal::{Signal, kill};
use nix::sys::socket::{setsockopt, sockopt};
use nix::unistd::Pid;

use crate::bench::TestBench;

pub const CLIENT_MAC: &str = "52:54:00:ca:00:0a";
pub const SERVER_ADDRESS: &str = "10.9.0.1";
const DHCP_DISCOVER: u8 = 1;
const DHCP_REQUEST: u8 = 3;
/// Only a test that fails waits this long.
const PATIENCE: Duration = Duration::from_mins(3);

/// Waits until `condition` holds, and returns whether it did in time.
pub fn eventually(mut condition: impl FnMut() -> bool) -> bool {
    let runner = HostRunner::unrestricted();
    Wait::fast(&runner, PATIENCE)
        .until(|| Ok(condition()))
        .unwrap()
}

fn ip(arguments: &str) {
    let status = Command::new("ip").args(arguments.split(' ')).status();
    assert!(status.unwrap().success(), "ip {arguments}");
}

/// A network namespace, which is deleted on drop.
pub struct Namespace(String);

impl Namespace {
    pub fn new() -> Self {
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("cias-pxe-{}-{number}", std::process::id());
        ip(&format!("netns add {name}"));

        let namespace = Self(name);
        namespace.ip("link set lo up");
        namespace
    }

    pub fn ip(&self, arguments: &str) {
        ip(&format!("-n {} {arguments}", self.0));
    }

    /// Adds the interface `name`, with a cable to the `eth0` of `other`.
    pub fn connect(&self, name: &str, other: &Self) {
        self.ip(&format!(
            "link add {name} type veth peer name eth0 netns {}",
            other.0
        ));
    }

    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.0, program]);
        command
    }

    /// Calls `work` in this namespace. The sockets that it opens stay there.
    pub fn enter<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let namespace = File::open(format!("/run/netns/{}", self.0)).unwrap();
        std::thread::scope(|scope| {
            let thread = scope.spawn(|| {
                setns(namespace, CloneFlags::CLONE_NEWNET).unwrap();
                work()
            });
            thread.join().unwrap()
        })
    }

    pub fn has_processes(&self) -> bool {
        let listed = Command::new("ip").args(["netns", "pids", &self.0]).output();
        !listed.unwrap().stdout.is_empty()
    }

    /// Starts `pxe serve` on the interface `lan`, with the strictest umask.
    pub fn spawn_serve(&self, bench: &TestBench, directory: &str, more: &[&str]) -> Process {
        let mut command = self.command("sh");
        command
            .args(["-c", "umask 077; exec \"$@\"", "sh"])
            .arg(env!("CARGO_BIN_EXE_cias-builder"))
            .args(["pxe", "serve", directory, "--interface", "lan"])
            .args(more)
            .current_dir(bench.path());
        Process::spawn(command)
    }

    /// Starts `pxe serve` on the directory `net`, and waits until it serves.
    pub fn serve(&self, bench: &TestBench, more: &[&str]) -> Process {
        let mut serve = self.spawn_serve(bench, "net", more);
        serve.wait_for("serving build");
        serve
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        let _ = Command::new("ip")
            .args(["netns", "delete", &self.0])
            .status();
    }
}

/// The boot server's interface `lan`, with a cable to the client's `eth0`.
pub struct TestNetwork {
    pub server: Namespace,
    pub client: Namespace,
}

impl TestNetwork {
    pub fn new() -> Self {
        let (server, client) = (Namespace::new(), Namespace::new());
        server.connect("lan", &client);
        server.ip(&format!("address add {SERVER_ADDRESS}/24 dev lan"));
        server.ip("link set lan up");
        client.ip("address add 10.9.0.2/24 dev eth0");
        client.ip(&format!("link set eth0 address {CLIENT_MAC} up"));
        Self { server, client }
    }

    /// Fetches `path` by HTTP. `None` if it is denied.
    pub fn http_get(&self, path: &str) -> Option<Vec<u8>> {
        let url = format!("http://{SERVER_ADDRESS}/{path}");
        let mut wget = self.client.command("wget");
        wget.args(["--no-proxy", "-q", "-t", "1", "-T", "20", "-O", "-", &url]);
        content_of(wget.output().unwrap())
    }

    pub fn http_text(&self, path: &str) -> String {
        String::from_utf8(self.http_get(path).unwrap()).unwrap()
    }

    /// Fetches `file` by TFTP. `None` if it is denied.
    pub fn tftp_get(&self, file: &str) -> Option<Vec<u8>> {
        let mut tftp = self.client.command("busybox");
        tftp.args(["tftp", "-g", "-l", "-", "-r", file, SERVER_ADDRESS]);
        content_of(tftp.output().unwrap())
    }

    /// Runs a DHCP client that poses as the firmware of a BIOS, and returns whether it got a lease.
    /// The address is not configured.
    pub fn lease_address(&self) -> bool {
        let mut udhcpc = self.client.command("busybox");
        udhcpc.args("udhcpc -i eth0 -n -q -f -C -s /bin/true -T 1 -t 60".split(' '));
        udhcpc.args(["-V", "PXEClient:Arch:00000", "-x", "0x5d:0000"]);
        udhcpc.output().unwrap().status.success()
    }

    /// Opens the DHCP port of the client.
    pub fn dhcp_socket(&self) -> DhcpSocket {
        let socket = self.client.enter(|| UdpSocket::bind("0.0.0.0:68").unwrap());
        setsockopt(&socket, sockopt::BindToDevice, &OsString::from("eth0")).unwrap();
        socket.set_broadcast(true).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        DhcpSocket(socket)
    }
}

/// Sends single DHCP messages. udhcpc cannot stand in for firmware that gets no address, because
/// it accepts a proxy's empty offer. Sources: RFC 2131, RFC 4578.
pub struct DhcpSocket(UdpSocket);

impl DhcpSocket {
    /// Asks for an address: as firmware with an `architecture` of PXE, else as an operating system.
    pub fn send_discover(&self, mac: &str, architecture: Option<u8>) {
        let packet = Self::message(DHCP_DISCOVER, mac, architecture);
        self.0.send_to(&packet, (Ipv4Addr::BROADCAST, 67)).unwrap();
    }

    /// Asks PXE's boot server port for the boot file, as UEFI firmware does, and returns its name.
    /// `options` are further DHCP options.
    pub fn request_boot_file(&self, architecture: u8, options: &[u8]) -> String {
        let mut packet = Self::message(DHCP_REQUEST, CLIENT_MAC, Some(architecture));
        let end = packet.len() - 1;
        packet.splice(end..end, options.iter().copied());
        self.0.send_to(&packet, (SERVER_ADDRESS, 4011)).unwrap();
        self.offered_boot_file()
    }

    /// Waits for the next answer, and returns the boot file that it names.
    pub fn offered_boot_file(&self) -> String {
        let file = &self.next_answer()[108..236];
        String::from_utf8_lossy(file)
            .trim_end_matches('\0')
            .to_owned()
    }

    fn message(message_type: u8, mac: &str, architecture: Option<u8>) -> Vec<u8> {
        let mac: Mac = mac.parse().unwrap();
        // A request from an Ethernet NIC, whose answer is to be broadcast.
        let mut packet = vec![1, 1, 6, 0, 0, 0, 0, 1, 0, 0, 0x80, 0];
        packet.resize(28, 0);
        packet.extend(mac.0);
        packet.resize(236, 0);

        // The magic cookie, the message type, and for firmware its vendor class and architecture.
        packet.extend([99, 130, 83, 99, 53, 1, message_type]);
        if let Some(architecture) = architecture {
            packet.extend(b"\x3c\x09PXEClient");
            packet.extend([93, 2, 0, architecture]);
        }
        packet.push(255);
        packet
    }

    fn next_answer(&self) -> [u8; 1500] {
        let mut packet = [0; 1500];
        self.0.recv(&mut packet).unwrap();
        packet
    }

    /// Waits for the next answer, and returns the address that it offers.
    pub fn offered_address(&self) -> Ipv4Addr {
        let packet = self.next_answer();
        Ipv4Addr::new(packet[16], packet[17], packet[18], packet[19])
    }
}

fn content_of(output: Output) -> Option<Vec<u8>> {
    output.status.success().then_some(output.stdout)
}

/// A process whose output is collected. It is killed on drop.
pub struct Process {
    child: Child,
    directory: tempfile::TempDir,
}

impl Process {
    pub fn spawn(mut command: Command) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let child = command
            .stdin(Stdio::null())
            .stdout(File::create(directory.path().join("stdout")).unwrap())
            .stderr(File::create(directory.path().join("stderr")).unwrap())
            .spawn()
            .unwrap();
        Self { child, directory }
    }

    fn read(&self, name: &str) -> String {
        let path = self.directory.path().join(name);
        String::from_utf8_lossy(&fs::read(path).unwrap()).into_owned()
    }

    pub fn stdout(&self) -> String {
        self.read("stdout")
    }

    /// Standard error, followed by standard output.
    pub fn output(&self) -> String {
        self.read("stderr") + &self.stdout()
    }

    pub fn has_exited(&mut self) -> bool {
        self.child.try_wait().unwrap().is_some()
    }

    #[track_caller]
    pub fn wait_for(&mut self, text: &str) {
        eventually(|| self.has_exited() || self.output().contains(text));
        let output = self.output();
        assert!(output.contains(text), "wanted {text:?} in:\n{output}");
    }

    #[track_caller]
    pub fn exit_code(&mut self) -> Option<i32> {
        assert!(eventually(|| self.has_exited()), "{}", self.output());
        self.child.wait().unwrap().code()
    }

    /// Ends the process as Ctrl-C does.
    #[track_caller]
    pub fn interrupt(&mut self) {
        let pid = Pid::from_raw(self.child.id().try_into().unwrap());
        kill(pid, Signal::SIGINT).unwrap();
        assert_eq!(self.exit_code(), Some(0), "{}", self.output());
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process has often ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
