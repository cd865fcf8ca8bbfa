//! A server of the test's wire: a node in a folder, whose agent runs in a network namespace.
use std::os::unix::fs::symlink;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use super::node::Node;
use super::wire::{HURRY, Space, Wire, wait_telling};

/// A machine on the wire.
pub struct Server {
    /// Its files.
    pub node: Node,
    /// Its network.
    pub space: Space,
    /// Its agent, while it runs.
    pub agent: Option<Pid>,
}

impl Server {
    /// The machine with this number, with `more` at the end of its site file.
    pub fn new(wire: &mut Wire, number: u8, more: &str) -> Self {
        Self::prepared(wire, number, more, |_| ())
    }

    /// The same; `prepare` changes its files before its agent starts.
    pub fn prepared(wire: &mut Wire, number: u8, more: &str, prepare: impl FnOnce(&Node)) -> Self {
        let node = Node::new("fresh-node", more);
        std::fs::write(node.path("sys/class/net/eth0/address"), mac(number)).unwrap();
        std::fs::write(node.path("sys/class/net/eth1/address"), mac(number + 100)).unwrap();
        std::fs::write(
            node.path("sys/class/dmi/id/product_serial"),
            format!("LAB-{number}"),
        )
        .unwrap();
        for name in ["bond0", "vmbr0"] {
            // Of the namespace that the agent is in.
            symlink(
                format!("/sys/class/net/{name}"),
                node.path(&format!("sys/class/net/{name}")),
            )
            .unwrap();
        }
        node.finds_itself();
        prepare(&node);
        let mut server = Self {
            node,
            space: Space::new(),
            agent: None,
        };
        server.plug(wire);
        server.start();
        server
    }

    /// Plugs its port into the wire.
    pub fn plug(&mut self, wire: &mut Wire) {
        wire.plug(self.space.id(), "bond0");
        self.space.run("ip link set bond0 up");
    }

    /// Starts its agent.
    pub fn start(&mut self) {
        self.agent = Some(self.begin(&["agent", "--hurry", &HURRY.to_string()]));
    }

    /// Runs `cias` in its network and returns the exit code.
    pub fn cias(&mut self, args: &[&str]) -> i32 {
        let pid = self.begin(args);
        self.space.reap(pid)
    }

    /// Starts `cias` in its network.
    pub fn begin(&mut self, args: &[&str]) -> Pid {
        let errors = self.node.path("stderr");
        let line = format!(
            "/usr/bin/env -i {} 2>{}",
            self.node.line(args),
            errors.display()
        );
        self.space.start(&line)
    }

    /// Ends its agent by a signal, and returns its exit code.
    pub fn kill(&mut self, signal: Signal) -> i32 {
        let pid = self.agent.take().unwrap();
        kill(pid, signal).unwrap();
        self.space.reap(pid)
    }

    /// What the agent published last.
    pub fn published(&self) -> Value {
        self.node.read_json("run/cias/agent.json")
    }

    /// What the agent remembers.
    pub fn memory(&self) -> Value {
        self.node.read_json("var/lib/cias/agent.json")
    }

    /// Waits until what is published holds, and returns it.
    pub fn waits_for(&self, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        let tell = || {
            let logs = ["stderr", "var/log/cias/firstboot.log"]
                .map(|path| self.node.read(path))
                .join("\n");
            format!("{what}: {:#}\n{logs}", self.published())
        };
        wait_telling(tell, || Some(self.published()).filter(&holds))
    }

    /// Waits for a phase.
    pub fn waits_for_phase(&self, phase: &str) -> Value {
        self.waits_for(phase, |published| published["phase"] == phase)
    }

    /// Waits until all that follows from a decision is done.
    pub fn waits_until_settled(&self) -> Value {
        self.waits_for("cias run", |published| {
            published["run"]
                .as_str()
                .is_some_and(|run| run.starts_with("this node is"))
        })
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if self.agent.is_some() {
            self.kill(Signal::SIGKILL);
        }
        // What the agent had begun outlives it, such as a stand-in that never answers.
        let own = format!("ROOT={}", self.node.path("").display());
        for pid in processes_with(own.trim_end_matches('/')) {
            let _ = kill(pid, Signal::SIGKILL);
        }
    }
}

/// The processes that have `variable` in their environment.
fn processes_with(variable: &str) -> Vec<Pid> {
    let has_it = |pid: &Pid| {
        let environment = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        environment
            .split(|byte| *byte == 0)
            .any(|found| found == variable.as_bytes())
    };
    let names = std::fs::read_dir("/proc")
        .unwrap()
        .flatten()
        .map(|entry| entry.file_name());
    let pids = names
        .filter_map(|name| name.to_str()?.parse().ok())
        .map(Pid::from_raw);
    pids.filter(has_it).collect()
}

fn mac(number: u8) -> String {
    format!("52:54:00:00:01:{number:02x}")
}
