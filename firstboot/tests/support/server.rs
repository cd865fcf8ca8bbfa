//! A server on the test network: a node in a directory, whose agent runs in a network namespace.

use std::os::unix::fs::symlink;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use super::network::{Namespace, SPEEDUP, TestNetwork, wait_or_report};
use super::node::Node;

pub struct Server {
    pub node: Node,
    pub namespace: Namespace,
    /// The agent's process, while it runs.
    pub agent: Option<Pid>,
}

impl Server {
    /// Starts server `number`, with `more` appended to its site file.
    pub fn new(lan: &mut TestNetwork, number: u8, more: &str) -> Self {
        Self::prepared(lan, number, more, |_| ())
    }

    /// Like [`Server::new`]; `prepare` changes the node's files before its agent starts.
    pub fn prepared(
        lan: &mut TestNetwork,
        number: u8,
        more: &str,
        prepare: impl FnOnce(&Node),
    ) -> Self {
        let node = Node::new("fresh-node", more);
        std::fs::write(node.path("sys/class/net/eth0/address"), mac(number)).unwrap();
        std::fs::write(node.path("sys/class/net/eth1/address"), mac(number + 100)).unwrap();
        std::fs::write(
            node.path("sys/class/dmi/id/product_serial"),
            format!("LAB-{number}"),
        )
        .unwrap();
        for name in ["bond0", "vmbr0"] {
            // The link resolves in the agent's own namespace.
            symlink(
                format!("/sys/class/net/{name}"),
                node.path(&format!("sys/class/net/{name}")),
            )
            .unwrap();
        }

        node.install_program();
        prepare(&node);

        let mut server = Self {
            node,
            namespace: Namespace::new(),
            agent: None,
        };
        server.plug(lan);
        server.start();
        server
    }

    pub fn plug(&mut self, lan: &mut TestNetwork) {
        lan.plug(self.namespace.id(), "bond0");
        self.namespace.run("ip link set bond0 up");
    }

    pub fn start(&mut self) {
        self.agent = Some(self.begin(&["agent", "--hurry", &SPEEDUP.to_string()]));
    }

    /// Runs `cias` in the server's namespace, and returns its exit code.
    pub fn cias(&mut self, args: &[&str]) -> i32 {
        let pid = self.begin(args);
        self.namespace.reap(pid)
    }

    /// Starts `cias` in the server's namespace, without waiting for it.
    pub fn begin(&mut self, args: &[&str]) -> Pid {
        // Earlier processes still write to this file. All append, so that none overwrites another.
        let errors = self.node.path("stderr");
        std::fs::write(&errors, "").unwrap();
        let line = format!(
            "/usr/bin/env -i {} 2>>{}",
            self.node.line(args),
            errors.display()
        );
        self.namespace.start(&line)
    }

    /// Sends the agent a signal, and returns its exit code.
    pub fn kill(&mut self, signal: Signal) -> i32 {
        let pid = self.agent.take().unwrap();
        kill(pid, signal).unwrap();
        self.namespace.reap(pid)
    }

    /// The status that the agent published last.
    pub fn published(&self) -> Value {
        self.node.read_json("run/cias/agent.json")
    }

    /// The agent's persistent state.
    pub fn saved_state(&self) -> Value {
        self.node.read_json("var/lib/cias/agent.json")
    }

    /// Waits until the published status satisfies `holds`, and returns that status.
    pub fn wait_for(&self, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
        let describe = || {
            let logs = ["stderr", "var/log/cias/firstboot.log"]
                .map(|path| self.node.read(path))
                .join("\n");
            format!("{what}: {:#}\n{logs}", self.published())
        };
        wait_or_report(describe, || Some(self.published()).filter(&holds))
    }

    pub fn wait_for_phase(&self, phase: &str) -> Value {
        self.wait_for(phase, |published| published["phase"] == phase)
    }

    /// Waits until the agent's `cias run` has completed.
    pub fn wait_until_settled(&self) -> Value {
        self.wait_for("cias run", |published| {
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
        // The agent's children outlive it, such as a stand-in that hangs.
        let root_variable = format!("ROOT={}", self.node.path("").display());
        for pid in processes_with(root_variable.trim_end_matches('/')) {
            let _ = kill(pid, Signal::SIGKILL);
        }
    }
}

/// The processes that have `variable` in their environment.
fn processes_with(variable: &str) -> Vec<Pid> {
    let has_variable = |pid: &Pid| {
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
    pids.filter(has_variable).collect()
}

fn mac(number: u8) -> String {
    format!("52:54:00:00:01:{number:02x}")
}
