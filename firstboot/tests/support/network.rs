//! A test network of namespaces: a bridge in one, agents in others, and a tap in a thread of the
//! test. Needs root.
//!
//! The target's kernel has no `setns`, so each namespace starts with a shell that runs the
//! commands.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use cias_election::founder::link::{EthernetLink, ReceiveOutcome};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// The agents' timeouts are divided by this.
pub const SPEEDUP: u32 = 10;

/// How long a test waits for anything before it fails.
pub const DEADLINE: Duration = Duration::from_secs(90);

/// Calls `poll` until it returns a value. `what` names that value if the wait times out.
pub fn wait<T>(what: &str, poll: impl FnMut() -> Option<T>) -> T {
    wait_or_report(|| what.to_owned(), poll)
}

/// Polls until the condition holds.
pub fn until(what: &str, mut holds: impl FnMut() -> bool) {
    wait(what, || holds().then_some(()));
}

/// Like [`wait`]; `describe` is called for the message only on a timeout.
pub fn wait_or_report<T>(describe: impl Fn() -> String, mut poll: impl FnMut() -> Option<T>) -> T {
    let end = Instant::now() + DEADLINE;
    loop {
        if let Some(found) = poll() {
            return found;
        }
        assert!(Instant::now() < end, "waited too long for {}", describe());
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// A network namespace with a shell in it. Once dropped, it sends and answers nothing.
pub struct Namespace {
    shell: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Namespace {
    /// A new namespace, with its own `/sys`.
    pub fn new() -> Self {
        let mut shell = Command::new("unshare")
            .args(["-n", "-m", "sh"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let input = shell.stdin.take().unwrap();
        let output = shell.stdout.take().unwrap();
        let mut namespace = Self {
            shell,
            input,
            output: BufReader::new(output),
        };
        namespace.run(&super::unmount_inherited());
        namespace.run("mount -t sysfs sysfs /sys");
        namespace
    }

    /// The process id that names the namespace in `ip link set ... netns`.
    pub fn id(&self) -> u32 {
        self.shell.id()
    }

    /// Runs a shell command that must succeed and print at most one line, and returns that line.
    pub fn run(&mut self, line: &str) -> String {
        writeln!(
            self.input,
            "last=$({line}) && echo \"ok $last\" || echo failed"
        )
        .unwrap();
        self.answer(line)
    }

    /// Starts a program and returns its process id.
    pub fn start(&mut self, line: &str) -> Pid {
        writeln!(self.input, "{line} </dev/null >/dev/null & echo \"ok $!\"").unwrap();
        Pid::from_raw(self.answer(line).parse().unwrap())
    }

    /// Waits for a program that has ended or is about to, and returns its exit code.
    pub fn reap(&mut self, pid: Pid) -> i32 {
        writeln!(self.input, "wait {pid}; echo \"ok $?\"").unwrap();
        self.answer("wait").parse().unwrap()
    }

    fn answer(&mut self, line: &str) -> String {
        let mut answer = String::new();
        self.output.read_line(&mut answer).unwrap();
        answer
            .strip_prefix("ok")
            .unwrap_or_else(|| panic!("{line}: {answer}"))
            .trim()
            .to_owned()
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        // The kernel removes a namespace some time after its last process, and answers ARP until then.
        if writeln!(self.input, "ip link set group default down; echo").is_ok() {
            let _ = self.output.read_line(&mut String::new());
        }

        let _ = kill(
            Pid::from_raw(i32::try_from(self.shell.id()).unwrap()),
            Signal::SIGKILL,
        );
        let _ = self.shell.wait();
    }
}

/// The site key of the test site.
pub const KEY: &str = "5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a";

/// A simulated Ethernet switch.
pub struct TestNetwork {
    switch: Namespace,
    ports: usize,
}

impl TestNetwork {
    /// An empty network. The test must have checked `needs_root!()`.
    pub fn new() -> Self {
        let mut switch = Namespace::new();
        // Forwards at once, as a switch without spanning tree does.
        switch.run(
            "ip link add wire type bridge forward_delay 0 mcast_snooping 0 && ip link set wire up",
        );
        Self { switch, ports: 0 }
    }

    /// Stops multicast to switch port `number` (from 1), as IGMP snooping without a querier does.
    pub fn drop_multicast(&mut self, number: usize) {
        self.switch
            .run(&format!("bridge link set dev p{number} mcast_flood off"));
    }

    /// Drops all frames to switch port `number` (from 1), and passes those from it.
    pub fn drop_frames_to(&mut self, number: usize) {
        self.switch
            .run(&format!("tc qdisc add dev p{number} root pfifo limit 0"));
    }

    /// Blocks or unblocks switch port `number` (from 1), as spanning tree does.
    pub fn set_port_blocked(&mut self, number: usize, is_blocked: bool) {
        let master = if is_blocked {
            "nomaster"
        } else {
            "master wire"
        };
        self.switch.run(&format!("ip link set p{number} {master}"));
    }

    /// Waits until the newest switch port forwards. The kernel enables it some time after its link
    /// has come up.
    pub fn wait_until_forwarding(&mut self) {
        const FORWARDING: &str = "3";
        let read_state = format!("cat /sys/class/net/p{}/brport/state", self.ports);
        until("the switch port", || {
            self.switch.run(&read_state) == FORWARDING
        });
    }

    /// Joins two networks, as when an uplink comes back.
    pub fn connect_to(&mut self, other: &mut Self) {
        self.plug(other.switch.id(), "uplink");
        other
            .switch
            .run("ip link set uplink master wire && ip link set uplink up");
    }

    /// Gives the namespace of task `id` an interface `name` on this network, in the state down.
    pub fn plug(&mut self, id: u32, name: &str) {
        self.ports += 1;
        let port = format!("p{}", self.ports);
        self.switch.run(&format!(
            "ip link add {port} type veth peer name {name} netns {id} && ip link set {port} master wire && ip link set {port} up"
        ));
    }
}

/// A switch port on which the test itself sends and receives frames.
pub struct Tap {
    to_send: Option<Sender<Vec<u8>>>,
    received: Receiver<Vec<u8>>,
    thread: Option<JoinHandle<()>>,
}

impl Tap {
    pub fn new(lan: &mut TestNetwork) -> Self {
        let (to_send, outgoing) = channel::<Vec<u8>>();
        let (received_sender, received) = channel();
        let (id_sender, id_receiver) = channel();

        let thread = std::thread::spawn(move || {
            unshare(CloneFlags::CLONE_NEWNET).unwrap();
            id_sender
                .send(u32::try_from(nix::unistd::gettid().as_raw()).unwrap())
                .unwrap();
            let link = wait("the tap's port", || EthernetLink::open("tap").unwrap());
            assert!(
                Command::new("ip")
                    .args(["link", "set", "tap", "up"])
                    .status()
                    .unwrap()
                    .success()
            );
            // Discard the error from the time when the interface was down.
            let _ = link.receive();
            loop {
                match outgoing.try_recv() {
                    Ok(bytes) => drop(link.send(&bytes).unwrap()),
                    Err(std::sync::mpsc::TryRecvError::Empty) => {}
                    Err(std::sync::mpsc::TryRecvError::Disconnected) => return,
                }
                match link.receive().unwrap() {
                    ReceiveOutcome::Frame(bytes) => drop(received_sender.send(bytes)),
                    _ => std::thread::sleep(Duration::from_millis(1)),
                }
            }
        });

        lan.plug(id_receiver.recv_timeout(DEADLINE).unwrap(), "tap");
        Self {
            to_send: Some(to_send),
            received,
            thread: Some(thread),
        }
    }

    pub fn send(&self, bytes: &[u8]) {
        self.to_send.as_ref().unwrap().send(bytes.to_vec()).unwrap();
    }

    /// The next frame, if one arrives within 20 ms.
    pub fn receive(&self) -> Option<Vec<u8>> {
        self.received.recv_timeout(Duration::from_millis(20)).ok()
    }
}

impl Drop for Tap {
    fn drop(&mut self) {
        self.to_send = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
