//! Stand-in: the servers' QEMUs are paused. A test writes their consoles, and takes their place on
//! the switch.

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::process::{Child, Command};

use cias_builder::io::host_tools::QEMU;
use cias_host::qmp;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use crate::bench::{HASH, TestBench};
use crate::common::{self, pve9};
use crate::program;
use crate::pxe::network::eventually;

const PAUSED_QEMU: &str = r#"#!/bin/bash
echo $$ >>pids
[[ $* = *-smbios* ]] || exec "$QEMU" "$@"
shopt -s extglob
exec "$QEMU" -S "${@/#stream,*port-+([0-9])/hubport,hubid=0}"
"#;

/// A directory with `out.iso`. `more` continues the table `[network]` of its site.
pub fn built(more: &str) -> TestBench {
    let bench = TestBench::with_iso(|directory| {
        let tree = pve9::tree(directory);
        let sources = "deb http://mirror.example/debian trixie main\n\
                       deb http://fixes.example/debian-security trixie-security main\n\
                       # deb http://unused.example/debian trixie main\n";
        common::put(
            &tree.base,
            "etc/apt/sources.list",
            0o644,
            sources.as_bytes(),
        );
        tree.master()
    });
    let init = format!(
        "init --force --secrets keys.toml --mail a@example.com --accept-eula --password-hash {HASH}"
    );
    assert!(
        bench
            .run(&init.split(' ').collect::<Vec<_>>())
            .status
            .success()
    );
    write_site(&bench, more);
    bench.built();

    program::write(&bench.path().join("bin/qemu-system-x86_64"), PAUSED_QEMU);
    fs::create_dir(bench.path().join("t,mp")).unwrap();
    for name in ["pids", "out", "log"] {
        File::create(bench.path().join(name)).unwrap();
    }
    bench
}

pub fn write_site(bench: &TestBench, more: &str) {
    let site = format!(
        "schema = 1\n[site]\ndomain = 'example.com'\nmail = 'a@example.com'\nsecrets_file = 'keys.toml'\n\
         [install]\naccept_eula = true\nfilesystem = 'zfs-mirror'\n[power]\ntargets = ['192.0.2.2']\n\
         [role]\nallow_small_master = true\n[nodes]\naddresses = '192.0.2.11..192.0.2.19'\n\
         [network]\nlan = '192.0.2.0/24'\ngateway = '192.0.2.1'\nvip = '192.0.2.10'\n{more}"
    );
    common::put(bench.path(), "site.toml", 0o600, site.as_bytes());
}

pub fn customize(bench: &TestBench) {
    let output = bench.run(&["customize", "out.iso", "--site", "site.toml"]);
    assert!(output.status.success(), "{output:?}");
}

pub fn command(bench: &TestBench, line: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_cias-builder"));
    command
        .arg("try")
        .args(line.split(' '))
        .env_clear()
        .env("QEMU", QEMU.locate().unwrap())
        .env(
            "PATH",
            format!("{}/bin:/usr/bin:/bin", bench.path().display()),
        )
        .env("TMPDIR", bench.path().join("t,mp"))
        .current_dir(bench.path());
    command
}

pub struct RunningTrial<'b> {
    bench: &'b TestBench,
    child: Child,
}

impl<'b> RunningTrial<'b> {
    pub fn start(
        bench: &'b TestBench,
        servers: usize,
        change: impl FnOnce(&mut Command) -> &mut Command,
    ) -> Self {
        let line = format!("out.iso --json --memory=512 --report=report --servers={servers}");
        let child = change(&mut command(bench, &line))
            .stdout(File::create(bench.path().join("out")).unwrap())
            .stderr(File::create(bench.path().join("log")).unwrap())
            .spawn()
            .unwrap();
        let trial = Self { bench, child };
        trial.wait_for(&format!("server {servers}: boots the ISO"));
        trial
    }

    pub fn log(&self) -> String {
        String::from_utf8(self.bench.bytes("log")).unwrap()
    }

    pub fn wait_for(&self, text: &str) {
        eventually(|| self.log().contains(text) || self.log().contains("error: "));
        assert!(self.log().contains(text), "no {text:?} in {}", self.log());
    }

    /// One of the trial's temporary files.
    pub fn file(&self, name: &str) -> PathBuf {
        let mut entries = fs::read_dir(self.bench.path().join("t,mp")).unwrap();
        entries.next().unwrap().unwrap().path().join(name)
    }

    pub fn print(&self, server: usize, text: &str) {
        let console = self.file(&format!("server-{server}.console"));
        writeln!(
            File::options().append(true).open(console).unwrap(),
            "{text}"
        )
        .unwrap();
    }

    pub fn monitor(&self, server: usize, line: &str) -> anyhow::Result<String> {
        let socket = self.file(&format!("server-{server}.qmp"));
        let arguments = json!({"command-line": line});
        let answer = qmp::run(&socket, "human-monitor-command", &arguments)?;
        Ok(answer.as_str().unwrap().to_owned())
    }

    /// Ends the server's QEMU, as a reboot of the installer does.
    pub fn reboot(&self, server: usize) {
        // QEMU may end before it answers.
        let _ = self.monitor(server, "quit");
    }

    pub fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.child.id().try_into().unwrap()), signal).unwrap();
    }

    pub fn assert_no_qemu_is_left(&self) {
        for pid in String::from_utf8(self.bench.bytes("pids")).unwrap().lines() {
            assert!(eventually(
                || fs::read_link(format!("/proc/{pid}/exe")).is_err()
            ));
        }
    }

    /// Waits for the exit `code`, after which nothing may be left, and returns the JSON.
    pub fn finish(&mut self, code: i32) -> Value {
        assert!(
            eventually(|| self.child.try_wait().unwrap().is_some()),
            "{}",
            self.log()
        );
        assert_eq!(
            self.child.wait().unwrap().code(),
            Some(code),
            "{}",
            self.log()
        );
        self.assert_no_qemu_is_left();
        assert_eq!(
            fs::read_dir(self.bench.path().join("t,mp"))
                .unwrap()
                .count(),
            0
        );
        assert_eq!(
            self.bench.path().join("report").exists(),
            [1, 6].contains(&code)
        );
        serde_json::from_slice(&self.bench.bytes("out")).unwrap()
    }
}

impl Drop for RunningTrial<'_> {
    fn drop(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }
}
