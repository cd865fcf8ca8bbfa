//! Stand-in: a Master in a folder. The sshd, the ssh and the program are real, on loopback.
use std::fs;
use std::io::{BufReader, Read};
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Output, Stdio};
use std::time::{Duration, Instant};

use cias_election::founder::MachineId;
use cias_election::founder::ledger::LedgerState;
use cias_firstboot::cluster::enrol::protocol::{
    JoinRequest, MasterMessage, NodeMessage, PROTOCOL_VERSION, read_message, write_message,
};
use cias_firstboot::cluster::enrol::{service, site_tag};
use cias_firstboot::cluster::ledger_store;
use cias_host::files;
use cias_host::system::System;
use cias_host::testing::Tree;
use cias_site::{HardwareId, Site, installed};
use nix::fcntl::Flock;

use super::node::Node;
use super::wire::{DEADLINE, until};

const LISTEN: Ipv4Addr = Ipv4Addr::LOCALHOST;
/// What the Master's waits are divided by.
const HURRY: u32 = 10;

/// Its files, but for the site file. The processes are those of this machine.
const FILES: &str = "/proc -> /proc
/keys/
/etc/hostname = pve-rack-a-0-1
/etc/ssh/ssh_host_ed25519_key.pub = ssh-ed25519 AAAA unknown-to-wheezy
/etc/pve/priv/authorized_keys = ssh-rsa AAAA admin
/var/lib/dpkg/status = Package: pve-manager
  Status: install ok installed
  Version: 3.2-4
";

/// A Master whose enrolment listens; both go with the value.
pub struct Master {
    node: Node,
    port: u16,
    hurry: u32,
}

/// All that a node has.
impl std::ops::Deref for Master {
    type Target = Node;

    fn deref(&self) -> &Node {
        &self.node
    }
}

impl Master {
    /// One with this `enrol.mode`, and this at the end of its site file; `None` where no sshd may run for root.
    pub fn new(mode: &str, at_its_end: &str) -> Option<Self> {
        Self::in_a_hurry(mode, at_its_end, HURRY)
    }

    /// The same, all of whose waits are divided by `hurry`.
    pub fn in_a_hurry(mode: &str, at_its_end: &str, hurry: u32) -> Option<Self> {
        cias_host::needs!(
            !super::is_under_old_target_filter(),
            "Debian 12's OpenSSH does not run under the filter of ci/old-target",
            None
        );
        cias_host::needs_root!(None);
        // sshd takes no keys from below a folder that others may write to, as /tmp is; and it locks itself in /run/sshd.
        fs::create_dir_all("/run/sshd").unwrap();
        let node = Node::with(Tree::within(Path::new("/run"), FILES));
        let port = TcpListener::bind((LISTEN, 0))
            .unwrap()
            .local_addr()
            .unwrap()
            .port();
        let master = Self { node, port, hurry };
        for name in ["join", "host", "other", "node1", "node2"] {
            let kind = [
                "-q", "-t", "ecdsa", "-b", "256", "-m", "PEM", "-N", "", "-C", name, "-f",
            ];
            assert!(
                Command::new("ssh-keygen")
                    .args(kind)
                    .arg(master.key(name))
                    .status()
                    .unwrap()
                    .success()
            );
        }
        master.write_site(mode, at_its_end);
        master.put(
            "etc/ssh/ssh_host_ecdsa_key.pub",
            master.read("keys/host.pub"),
        );
        master.answers("sendmail", Some("/bin/cat >> $ROOT/mails"));
        master.joins(1, &[]);
        let site = master.site();
        ledger_store::update(&master.root(), |ledger| {
            for number in 1..=2 {
                ledger.assign(machine(number), &who(number), &site)?;
            }
            Ok(())
        })
        .unwrap();
        master.keep();
        Some(master)
    }

    /// Replaces the site file.
    pub fn write_site(&self, mode: &str, at_its_end: &str) {
        let text = include_str!("site.toml");
        let (before, rest) = text.split_once("join_key = ").unwrap();
        let (_, after) = rest.split_once("vrrp_password").unwrap();
        let read = |name: &str| self.read(&format!("keys/{name}"));
        let pair = |key: &str, name: &str| {
            let public = read(&format!("{name}.pub"));
            format!(
                "{key} = \"\"\"\n{}\"\"\"\n{key}_public = \"{}\"\n",
                read(name),
                public.trim()
            )
        };
        let keys = pair("join_key", "join") + &pair("enrol_host_key", "host");
        let enrol = format!(
            "[enrol]\nmode = \"{mode}\"\nport = {}\n{at_its_end}",
            self.port
        );
        self.put_site(&format!("{before}{keys}vrrp_password{after}{enrol}"));
    }

    /// Has the service run, as the agent does.
    pub fn keep(&self) {
        let command = self.line(&["enrol", "serve", "--hurry", &self.hurry.to_string()]);
        self.as_system(|system| {
            service::ensure_running_with_command(system, &self.site(), LISTEN, &command).unwrap();
        });
    }

    /// Has the service run as on a machine whose root has this password field in `/etc/shadow`: in a mount namespace of its own.
    pub fn keep_with_password(&self, field: &str) {
        self.as_system(|system| service::stop(system).unwrap());
        let real = fs::read_to_string("/etc/shadow").unwrap();
        let line = |line: &str| match line
            .strip_prefix("root:")
            .and_then(|rest| rest.split_once(':'))
        {
            Some((_, rest)) => format!("root:{field}:{rest}\n"),
            None => format!("{line}\n"),
        };
        self.put("shadow", real.lines().map(line).collect::<String>());
        let script =
            super::let_go() + "; mount --bind \"$0\" /etc/shadow && exec /usr/sbin/sshd -f \"$1\"";
        let [shadow, config] =
            ["/shadow", service::ENROL_SSHD_CONFIG].map(|path| self.root().path(path));
        let status = Command::new("unshare")
            .args(["-m", "/bin/sh", "-c", &script])
            .args([shadow, config])
            .status();
        assert!(status.unwrap().success());
        until("the service", || !self.pid().is_empty());
    }

    fn as_system(&self, what: impl FnOnce(&System)) {
        let host = cias_platform::programs::quiet_runner();
        what(&System::new(self.root(), &host));
    }

    /// The site as the program reads it.
    fn site(&self) -> Site {
        installed::load(&self.root()).unwrap()
    }

    /// The process id of the enrolment's sshd.
    pub fn pid(&self) -> String {
        self.read("run/cias/enrol-sshd.pid")
    }

    /// A private key; with `.pub` its public half.
    pub fn key(&self, name: &str) -> PathBuf {
        self.path("keys").join(name)
    }

    /// What the cluster is: whether it has quorum, which nodes besides the Master it counts, and which of them are online.
    pub fn cluster(&self, quorate: bool, counted: &[&str], online: &[&str]) {
        let others = counted
            .iter()
            .map(|name| (*name, u8::from(online.contains(name))));
        self.joins(u8::from(quorate), &others.collect::<Vec<_>>());
    }

    /// What became of the place of that machine.
    pub fn state(&self, number: u8) -> LedgerState {
        ledger_store::read(&self.root())
            .unwrap()
            .entry_of(machine(number))
            .unwrap()
            .state
    }

    /// The mails' subjects so far.
    pub fn subjects(&self) -> Vec<String> {
        let mails = self.read("mails");
        let subjects = mails
            .lines()
            .filter_map(|line| line.strip_prefix("Subject: [DLLL-CIAS] "));
        subjects.map(ToOwned::to_owned).collect()
    }

    /// The enrolment's log.
    pub fn log(&self) -> String {
        self.read("var/log/cias/enrol.log")
    }

    /// Takes all these slots but the first, as other sessions would.
    pub fn fill(&self, kind: &str, count: usize) -> Vec<Flock<fs::File>> {
        let folder = self.path("run/cias").join(kind);
        fs::create_dir_all(&folder).unwrap();
        (1..count)
            .map(|number| files::try_lock(&folder.join(number.to_string()), String::new).unwrap())
            .collect()
    }

    /// Runs `cias` there and wants `code`; returns both streams.
    pub fn cias(&self, code: i32, args: &[&str]) -> String {
        let (stdout, stderr) = self.wants(code, args);
        stdout + &stderr
    }

    /// An ssh with that key and these options and words.
    pub fn ssh(&self, key: &str, options: &[&str], words: &[&str]) -> Command {
        let known = self.key("known_hosts");
        fs::write(
            &known,
            format!("[{LISTEN}]:{} {}", self.port, self.read("keys/host.pub")),
        )
        .unwrap();
        let mut command = Command::new("ssh");
        let known = format!("UserKnownHostsFile={}", known.display());
        let ours = [
            "BatchMode=yes",
            "IdentitiesOnly=yes",
            "LogLevel=INFO",
            "StrictHostKeyChecking=yes",
            &known,
        ];
        command
            .args(["-F", "none"])
            .args(ours.iter().flat_map(|option| ["-o", option]));
        command
            .arg("-i")
            .arg(self.key(key))
            .args(["-p", &self.port.to_string()]);
        command
            .args(options)
            .arg(format!("root@{LISTEN}"))
            .args(words);
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
    }

    /// Runs it to its end.
    pub fn ssh_ends(&self, key: &str, options: &[&str], words: &[&str]) -> Output {
        self.ssh(key, options, words).output().unwrap()
    }

    /// What machine `number` asks when all is well.
    pub fn ask(&self, number: u8) -> JoinRequest {
        JoinRequest {
            version: PROTOCOL_VERSION,
            site_tag: site_tag(&self.site().secrets.key).unwrap(),
            machine: machine(number),
            hardware: who(number),
            pve_version: "3.2-4".into(),
            address: [10, 254, 1, number].into(),
            name: name(number),
            key: self.read(&format!("keys/node{number}.pub")).trim().into(),
        }
    }

    /// A session in which machine `number` was let in.
    pub fn lets_in(&self, number: u8) -> Session {
        let mut session = self.asks(self.ask(number));
        session.is_welcome();
        session
    }

    /// A session in which this is asked.
    pub fn asks(&self, ask: JoinRequest) -> Session {
        self.begins(&NodeMessage::Request(ask))
    }

    /// A session that begins with this word.
    pub fn begins(&self, word: &NodeMessage) -> Session {
        let mut session = self.connects();
        session.says(word);
        session
    }

    /// A session in which nothing was said yet.
    pub fn connects(&self) -> Session {
        let mut child = self
            .ssh("join", &[], &[])
            .stdin(Stdio::piped())
            .spawn()
            .unwrap();
        let input = child.stdin.take();
        let output = BufReader::new(child.stdout.take().unwrap());
        Session {
            child,
            input,
            output,
        }
    }
}

impl Drop for Master {
    fn drop(&mut self) {
        self.as_system(|system| service::stop(system).unwrap());
        // What still takes a join back writes below the folder, which is to go.
        let own = self.path("").display().to_string();
        let end = Instant::now() + DEADLINE;
        while is_named_by_a_process(own.trim_end_matches('/')) && Instant::now() < end {
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

/// Does the command line of any process name this folder?
fn is_named_by_a_process(folder: &str) -> bool {
    let processes = fs::read_dir("/proc").unwrap().flatten();
    processes
        .filter_map(|process| fs::read(process.path().join("cmdline")).ok())
        .any(|line| String::from_utf8_lossy(&line).contains(folder))
}

/// The host name of machine `number`.
pub fn name(number: u8) -> String {
    format!("pve-rack-a-1-{number}")
}

fn who(number: u8) -> HardwareId {
    HardwareId {
        macs: vec![format!("52:54:00:00:00:{number:02x}")],
        serial: None,
    }
}

/// The id of machine `number`.
pub fn machine(number: u8) -> MachineId {
    MachineId::from_macs(&who(number).macs).unwrap()
}

/// One session of ssh, the node's side.
pub struct Session {
    child: Child,
    input: Option<ChildStdin>,
    output: BufReader<ChildStdout>,
}

impl Session {
    /// Says it.
    pub fn says(&mut self, what: &NodeMessage) {
        write_message(self.input.as_mut().unwrap(), what).unwrap();
    }

    /// The next line.
    pub fn hears(&mut self) -> MasterMessage {
        if let Some(line) = read_message(&mut self.output).unwrap() {
            return line;
        }
        let mut said = String::new();
        self.child
            .stderr
            .take()
            .unwrap()
            .read_to_string(&mut said)
            .unwrap();
        panic!("the session ended: {said}");
    }

    /// The next line, which must be the welcome.
    pub fn is_welcome(&mut self) -> cias_firstboot::cluster::enrol::protocol::JoinWelcome {
        loop {
            match self.hears() {
                MasterMessage::Welcome(welcome) => return welcome,
                MasterMessage::Wait(_) => {}
                other => panic!("{other:?}"),
            }
        }
    }

    /// The next line, which must be a refusal; and whether it is for good.
    pub fn is_refused(&mut self) -> (String, bool) {
        match self.hears() {
            MasterMessage::Refused(refused) => (refused.reason, refused.is_final),
            other => panic!("{other:?}"),
        }
    }

    /// As when the node's power goes: nothing is said any more, and nothing closed in order.
    pub fn dies(mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
