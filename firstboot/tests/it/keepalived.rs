//! Two real keepalived daemons with our configurations: only the one whose health script passes
//! gets the Master's addresses.

use std::fs::File;
use std::net::Ipv4Addr;
use std::os::unix::fs::OpenOptionsExt;
use std::process::Stdio;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{JoinHandle, spawn};
use std::time::{Duration, Instant};

use cias_cluster::ledger_store;
use cias_election::founder::MachineId;
use cias_election::founder::ledger::{LedgerEntry, LedgerState};
use cias_host::needs_root;
use cias_master::keepalived::conf::{VipInterface, VrrpMode, render_config};
use cias_site::{NodeIdentity, installed};
use cias_state::journal::{Journal, NodeRole};
use nix::fcntl::OFlag;
use nix::sys::signal::{Signal, kill};
use nix::sys::stat::Mode;
use nix::unistd::{Pid, mkfifo};

use crate::support::network::{self, Namespace, TestNetwork, wait_or_report};
use crate::support::node::Node;

const WAN: &str =
    "[network]\nwan_address = \"192.168.56.101/24\"\nwan_gateway = \"192.168.56.1\"\n";

const VIP: &str = "10.254.0.254/32";

/// The only complaint of keepalived 2.2.7 about our files (exit code 6). The keywords that would
/// silence it are unknown to keepalived 1.2.2.
const SCRIPT_SECURITY_WARNING: &str =
    "SECURITY VIOLATION - scripts are being executed but script_security not enabled.";

/// Longer than any node waits after the last advert.
const DOWN_TIMER: Duration = Duration::from_secs(4);

/// A node in a directory that has its identity.
fn node_with_identity(number: u8, role: NodeRole) -> Node {
    let node = Node::new("fresh-node", WAN);
    let identity = NodeIdentity {
        address: Ipv4Addr::new(10, 254, 0, number),
        name: format!("pve-rack-a-0-{number}"),
        fqdn: format!("pve-rack-a-0-{number}.example.com"),
    };
    let set = |state: &mut cias_state::journal::JournalState| {
        state.role = Some(role);
        state.identity = Some(identity);
    };
    Journal::open(&node.root()).unwrap().update(set).unwrap();
    node
}

/// Makes a node the ledger's Master in a cluster with quorum.
fn make_master(node: &Node) {
    let mut journal = Journal::open(&node.root()).unwrap();
    journal
        .update(|state| state.role = Some(NodeRole::Founder))
        .unwrap();
    let identity = journal.state().identity.clone().unwrap();
    std::fs::create_dir_all(node.path("run/cias")).unwrap();
    node.set_cluster(1, &[]);
    let machine = machine_id(node);
    ledger_store::update(&node.root(), |ledger| {
        ledger.insert(LedgerEntry {
            machine,
            state: LedgerState::Member,
            identity,
            serial: None,
        })
    })
    .unwrap();
}

/// The id that the program derives from the node's lowest MAC address.
fn machine_id(node: &Node) -> MachineId {
    let ports = ["eth0", "eth1"].map(|name| {
        node.read(&format!("sys/class/net/{name}/address"))
            .trim()
            .to_owned()
    });
    MachineId::from_macs(&ports).unwrap()
}

/// The check that the agent runs periodically for the health script.
const PERIODIC_CHECK: [&str; 3] = ["check-master", "--look", "--keep"];

/// A node with a bridge, a bond and a keepalived. A thread runs the agent's periodic check.
struct VrrpNode {
    node: Node,
    namespace: Namespace,
    daemon: Option<Pid>,
    /// The checking thread, and a sender that stops it when dropped.
    checker: Option<(Sender<()>, JoinHandle<()>)>,
}

fn spawn_checker(node: &Node) -> (Sender<()>, JoinHandle<()>) {
    let mut command = node.command(&PERIODIC_CHECK, &[]);
    command.stderr(Stdio::null());
    let (end, ended) = channel();
    let thread = spawn(move || {
        while ended.recv_timeout(Duration::from_millis(500)) == Err(RecvTimeoutError::Timeout) {
            // A failing check is expected on nodes that may not be Master.
            let _ = command.status();
        }
    });
    (end, thread)
}

impl VrrpNode {
    fn new(lan: &mut TestNetwork, number: u8, role: NodeRole) -> Self {
        let mut namespace = Namespace::new();
        lan.plug(namespace.id(), "bond0");
        namespace.run(&format!(
            "ip link set lo up && ip link add vmbr0 type bridge forward_delay 0 mcast_snooping 0 && ip link set bond0 master vmbr0 && ip link set bond0 up && \
             ip link set vmbr0 up && ip addr add 10.254.0.{number}/8 dev vmbr0"
        ));
        let node = node_with_identity(number, role);
        let checker = Some(spawn_checker(&node));
        Self {
            node,
            namespace,
            daemon: None,
            checker,
        }
    }

    /// Writes keepalived's configuration, and returns its path.
    fn configure(&self, mode: VrrpMode) -> String {
        let program = format!(
            "{} --root {}",
            env!("CARGO_BIN_EXE_cias-firstboot"),
            self.node.path("").display()
        );
        let text = render_config(
            cias_platform::keepalived::has_script_security(&self.node.root()),
            &installed::load(&self.node.root()).unwrap(),
            "me",
            mode,
            VipInterface::Bridge,
            &program,
        )
        .unwrap();
        let path = self.node.path("keepalived.conf");
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    }

    fn start(&mut self, mode: VrrpMode) {
        let conf = self.configure(mode);
        let at = |name: &str| self.node.path(name).display().to_string();
        let line = format!(
            "exec keepalived -n -l -D -P -f {conf} -p {} -r {} 2>{}",
            at("keepalived.pid"),
            at("vrrp.pid"),
            at("keepalived.log")
        );
        self.daemon = Some(self.namespace.start(&line));
    }

    fn signal(&self, signal: Signal) {
        kill(self.daemon.unwrap(), signal).unwrap();
    }

    /// Stops keepalived cleanly.
    fn end(&mut self) {
        self.signal(Signal::SIGTERM);
        let daemon = self.daemon.take().unwrap();
        self.namespace.reap(daemon);
    }

    /// The output of a command on one line.
    fn output_of(&mut self, command: &str) -> String {
        self.namespace
            .run(&format!("{command} 2>&1 | tr '\\n' ';'"))
    }

    fn has_addresses(&mut self) -> bool {
        let all = self.output_of("ip -o -4 addr show dev vmbr0");
        let vip = all.contains(VIP);
        let wan = all.contains("192.168.56.101/24");
        vip && wan
    }

    fn has_an_address(&mut self) -> bool {
        let all = self.output_of("ip -o -4 addr show dev vmbr0");
        all.contains(VIP) || all.contains("192.168.56.101/24")
    }

    /// Whether the WAN routes are all there, and their rule exactly once.
    fn has_wan_routes(&mut self) -> bool {
        let routes = self.output_of("ip route show table 7322");
        let wanted = [
            "default via 192.168.56.1 dev vmbr0",
            "192.168.56.0/24 dev vmbr0",
            "10.0.0.0/8 dev vmbr0",
        ];
        self.rules() == 1 && wanted.iter().all(|route| routes.contains(route))
    }

    fn has_no_wan_routes(&mut self) -> bool {
        let routes = self.output_of("ip route show table 7322");
        self.rules() == 0 && !routes.contains("dev vmbr0")
    }

    fn rules(&mut self) -> usize {
        self.output_of("ip rule show")
            .matches("from 192.168.56.101 lookup 7322")
            .count()
    }

    fn log(&self) -> String {
        ["keepalived.log", "var/log/cias/keepalived.log"]
            .map(|path| self.node.read(path))
            .join("\n")
    }

    fn wait_for(&mut self, what: &str, holds: impl Fn(&mut Self) -> bool) {
        let log = self.node.path("keepalived.log");
        let own = self.node.path("var/log/cias/keepalived.log");
        let describe = || {
            let read = |path| std::fs::read_to_string(path).unwrap_or_default();
            format!("{what}:\n{}\n{}", read(&log), read(&own))
        };
        wait_or_report(describe, || holds(self).then_some(()));
    }

    /// Runs `cias` in the node's namespace.
    fn cias(&mut self, words: &str) -> String {
        let line = format!(
            "{} --root {} {words}",
            env!("CARGO_BIN_EXE_cias-firstboot"),
            self.node.path("").display()
        );
        self.namespace
            .run(&format!("{{ {line} 2>&1; echo exit $?; }} | tr '\\n' ' '"))
    }
}

impl Drop for VrrpNode {
    fn drop(&mut self) {
        if self.daemon.is_some() {
            self.end();
        }
        // A running check would create files in the directory while it is removed.
        if let Some((end, thread)) = self.checker.take() {
            drop(end);
            let _ = thread.join();
        }
    }
}

#[test]
fn only_the_node_that_may_be_master_gets_the_addresses() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let mut master = VrrpNode::new(&mut lan, 1, NodeRole::Founder);
    make_master(&master.node);
    // The other node has the higher priority, which must not matter.
    let mut other = VrrpNode::new(&mut lan, 2, NodeRole::Node);
    other.start(VrrpMode::Normal(90));
    other.wait_for("FAULT", |other| {
        other.log().contains("VRRP_Script(cias_master) failed")
    });
    master.start(VrrpMode::Normal(50));
    master.wait_for("the addresses", VrrpNode::has_addresses);
    master.wait_for("the WAN routes", VrrpNode::has_wan_routes);
    assert!(!other.has_an_address(), "{}", other.log());

    assert!(
        master
            .cias("status")
            .contains("the Master's address 10.254.0.254 is here")
    );
    assert!(
        other
            .cias("status")
            .contains("the Master's address 10.254.0.254 is not here")
    );

    // keepalived runs `promote` at each change, and an administrator may run it again.
    assert!(
        master
            .cias("promote")
            .contains("leaves through 192.168.56.1 exit 0")
    );
    assert!(master.has_wan_routes());
    let refused = master.cias("demote");
    assert!(
        refused.contains("this node has 10.254.0.254") && refused.ends_with("exit 5"),
        "{refused}"
    );
    assert!(master.has_wan_routes());

    // The lock keeps `cias demote` waiting until keepalived has given up on it.
    let lock = cias_host::files::lock_blocking(&master.node.path("run/cias/moved.lock")).unwrap();
    master.end();
    drop(lock);
    let end = Instant::now() + DOWN_TIMER;
    assert!(!master.has_an_address(), "{}", master.log());
    master.wait_for("no WAN routes", VrrpNode::has_no_wan_routes);
    while Instant::now() < end {
        assert!(!other.has_an_address(), "{}", other.log());
        std::thread::sleep(Duration::from_millis(100));
    }
    assert!(
        !other.log().contains("Entering MASTER STATE"),
        "{}",
        other.log()
    );

    // The other node takes over as soon as it may be Master.
    make_master(&other.node);
    other.wait_for("the addresses", VrrpNode::has_addresses);
    other.wait_for("the WAN routes", VrrpNode::has_wan_routes);
}

#[test]
fn a_master_that_loses_quorum_gives_up_its_addresses_and_does_not_preempt_later() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let mut first = VrrpNode::new(&mut lan, 1, NodeRole::Founder);
    let mut second = VrrpNode::new(&mut lan, 2, NodeRole::Node);
    make_master(&first.node);
    make_master(&second.node);
    first.start(VrrpMode::Normal(50));
    first.wait_for("the addresses", VrrpNode::has_addresses);
    second.start(VrrpMode::Normal(49));
    second.wait_for("BACKUP", |second| {
        second.log().contains("Entering BACKUP STATE")
    });
    first.node.set_cluster(0, &[]);
    first.wait_for("no addresses", |first| !first.has_an_address());
    first.wait_for("no WAN routes", VrrpNode::has_no_wan_routes);
    second.wait_for("the addresses", VrrpNode::has_addresses);

    // The first node has quorum again, and the higher priority.
    first.node.set_cluster(1, &[]);
    first.wait_for("BACKUP", |first| {
        first.log().matches("Entering BACKUP STATE").count() >= 2
    });
    assert!(second.has_addresses() && !first.has_an_address());

    // A manual switch does preempt.
    first.configure(VrrpMode::Manual);
    first.signal(Signal::SIGHUP);
    first.wait_for("the addresses", VrrpNode::has_addresses);
    second.wait_for("no addresses", |second| !second.has_an_address());
    second.wait_for("no WAN routes", VrrpNode::has_no_wan_routes);
    first.wait_for("the WAN routes", VrrpNode::has_wan_routes);
}

#[test]
fn an_upgrade_that_raises_the_priorities_node_by_node_leaves_the_addresses_in_place() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let mut nodes = [
        VrrpNode::new(&mut lan, 1, NodeRole::Founder),
        VrrpNode::new(&mut lan, 2, NodeRole::Node),
    ];
    for node in &nodes {
        make_master(&node.node);
    }
    nodes[0].start(VrrpMode::Normal(48));
    nodes[0].wait_for("the addresses", VrrpNode::has_addresses);
    nodes[1].start(VrrpMode::Normal(49));
    nodes[1].wait_for("BACKUP", |node| {
        node.log().contains("Entering BACKUP STATE")
    });

    for (index, priority) in [(1, 199), (0, 198)] {
        nodes[index].configure(VrrpMode::Normal(priority));
        nodes[index].signal(Signal::SIGHUP);
        nodes[index].wait_for("the reload", |node| node.log().contains("Reloading"));

        let end = Instant::now() + DOWN_TIMER;
        while Instant::now() < end {
            assert!(nodes[0].has_addresses(), "{}", nodes[0].log());
            assert!(!nodes[1].has_an_address(), "{}", nodes[1].log());
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}

#[test]
fn keepalived_has_no_complaint_about_the_configuration_for_proxmox_ve_9() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let mut machine = VrrpNode::new(&mut lan, 1, NodeRole::Founder);
    let site = installed::load(&machine.node.root()).unwrap();
    for mode in [VrrpMode::Normal(50), VrrpMode::Manual] {
        // Script security refuses a program below a directory that others can write to.
        let text = render_config(
            true,
            &site,
            "me",
            mode,
            VipInterface::Bridge,
            "/usr/bin/true",
        )
        .unwrap();
        let conf = machine.node.put("keepalived.conf", text);
        let printed = machine.output_of(&format!(
            "{{ keepalived -t -f {}; echo exit $?; }}",
            conf.display()
        ));
        assert_eq!(printed, "exit 0;", "{mode:?}");
    }
}

#[test]
fn keepalived_accepts_each_configuration() {
    needs_root!();
    let mut lan = TestNetwork::new();
    let mut machine = VrrpNode::new(&mut lan, 1, NodeRole::Founder);
    for mode in [VrrpMode::Normal(1), VrrpMode::Normal(50), VrrpMode::Manual] {
        for more in [WAN, ""] {
            machine.node.site(more);
            let conf = machine.configure(mode);
            let printed = machine.namespace.run(&format!(
                "{{ keepalived -t -f {conf} 2>&1; echo exit $?; }} | tr '\\n' ' '"
            ));
            assert_eq!(
                printed,
                format!("{SCRIPT_SECURITY_WARNING} exit 6"),
                "{mode:?}"
            );
        }
    }

    // The check does detect a bad file.
    let conf = machine.configure(VrrpMode::Normal(50));
    let text = std::fs::read_to_string(&conf).unwrap();
    std::fs::write(&conf, text.replace("priority 50", "priority 300")).unwrap();
    let printed = machine.namespace.run(&format!(
        "{{ keepalived -t -f {conf} 2>&1; echo exit $?; }} | tr '\\n' ' '"
    ));
    assert!(printed.contains("Priority not valid"), "{printed}");
}

#[test]
fn a_hanging_cluster_file_system_costs_the_vip_only_once_the_last_verdict_expires() {
    let node = node_with_identity(1, NodeRole::Founder);
    make_master(&node);
    node.assert_exit(0, &PERIODIC_CHECK);

    // Opening a fifo blocks until it has a writer.
    let members = node.path("etc/pve/.members");
    std::fs::remove_file(&members).unwrap();
    mkfifo(&members, Mode::from_bits_truncate(0o600)).unwrap();
    let mut checker = node
        .command(&PERIODIC_CHECK, &[])
        .stderr(Stdio::null())
        .spawn()
        .unwrap();

    // A non-blocking open for writing succeeds once there is a reader, which then blocks in `read`.
    let writer = network::wait("the check", || {
        File::options()
            .write(true)
            .custom_flags(OFlag::O_NONBLOCK.bits())
            .open(&members)
            .ok()
    });
    let begin = Instant::now();
    let (_, printed) = node.assert_exit(0, &["check-master"]);
    assert_eq!(printed, "", "what was found before holds");

    let verdict = node.path("run/cias/master-verdict.json");
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
    let old = format!(
        r#"{{"against": null, "from": 0, "boot": "{}"}}"#,
        boot.trim()
    );
    std::fs::write(&verdict, old).unwrap();
    let (_, printed) = node.assert_exit(6, &["check-master"]);
    assert!(printed.contains("for the last time"), "{printed}");

    // Without a saved verdict the health script checks by itself, and hangs too.
    std::fs::remove_file(&verdict).unwrap();
    let (_, printed) = node.assert_exit(6, &["check-master"]);
    assert!(printed.contains("did not end within"), "{printed}");
    assert!(
        begin.elapsed() < Duration::from_secs(10),
        "{:?}",
        begin.elapsed()
    );

    drop(writer);
    checker.kill().unwrap();
    checker.wait().unwrap();
}
