//! Replays the recording of Proxmox VE 9's `proxmox-auto-installer` against its stand-in.

use std::process::Command;

use serde_json::json;

use crate::program;
use crate::support::STANDINS_PROGRAM;

const TRANSCRIPT: &str = include_str!("../transcripts/pve-9/06-answer-file.txt");

/// The recorded commands, as shell functions. The stand-ins have no validator of their own: the
/// installer refuses what the validator finds.
const PROGRAMS: &str = r#"
proxmox-auto-installer() { "$STANDINS" proxmox-auto-installer; }
proxmox-auto-install-assistant() { sed s/nvme0n1/sdb/ "$2" | proxmox-auto-installer 2>&1; }
"#;

struct Record {
    command: &'static str,
    output: &'static str,
}

fn records() -> Vec<Record> {
    let parse = |text: &'static str| {
        let (command, rest) = text.split_once('\n').unwrap();
        let (output, _) = rest.split_once("[exit ").unwrap();
        Record { command, output }
    };
    TRANSCRIPT.split("\n$ ").skip(1).map(parse).collect()
}

/// The recorded server, in a directory: two disks of one model, and one NIC.
struct Server(tempfile::TempDir);

impl Server {
    fn new() -> Self {
        let server = Self(tempfile::tempdir().unwrap());
        let disk = |index: u8, name: &str| {
            json!([index, format!("/dev/{name}"), 20 << 21, "SAME", 512, ""])
        };
        let environment = json!({
            "disks": [disk(0, "sda"), disk(1, "sdb")],
            "network": {"interfaces": {"enp0s4": {"mac": "52:54:00:ca:00:01"}}},
            "kernel_cmdline": "", "total_memory": 1024, "boot_type": "efi",
        });
        let udev = json!({
            "disks": {
                "0": {"ID_MODEL": "SAME", "ID_SERIAL": "DATA"},
                "1": {"ID_MODEL": "SAME", "ID_SERIAL": "SYSTEM"},
            },
            "nics": {"enp0s4": {"ID_NET_NAME_MAC": "enx525400ca0001"}},
        });
        let locales = json!({"country": {"tw": {}}, "kmap": {"en-us": {}}, "zones": {"UTC": 1}});
        for (path, text) in [
            (
                "run/proxmox-installer/run-env-info.json",
                environment.to_string(),
            ),
            ("run/proxmox-installer/run-env-udev.json", udev.to_string()),
            (
                "var/lib/proxmox-installer/locale-info.json",
                locales.to_string(),
            ),
            ("tmp/auto_installer.log", String::new()),
            ("good.toml", records()[0].output.to_owned()),
        ] {
            let file = server.0.path().join(path);
            std::fs::create_dir_all(file.parent().unwrap()).unwrap();
            std::fs::write(file, text).unwrap();
        }
        server
    }

    /// Gives the server a low-level installer that reads its input, and then runs `script`.
    fn with_session(self, script: &str) -> Self {
        program::write(
            &self.0.path().join("bin/proxmox-low-level-installer"),
            format!("#!/bin/sh\nread -r config\n{script}\n"),
        );
        self
    }

    /// Whether a line of shell succeeds, and its output.
    fn run(&self, line: &str) -> (bool, String) {
        let root = self.0.path();
        let output = Command::new("bash")
            .args(["-c", &format!("{PROGRAMS}{line}")])
            .current_dir(root)
            .env("STANDINS", STANDINS_PROGRAM)
            .env("PVE_STANDINS_ROOT", root)
            .env("PATH", format!("{}/bin:/usr/bin:/bin", root.display()))
            .output()
            .unwrap();
        (
            output.status.success(),
            String::from_utf8(output.stdout).unwrap(),
        )
    }
}

fn records_with(text: &str) -> Vec<Record> {
    let mut found = records();
    found.retain(|record| record.command.contains(text));
    found
}

#[test]
fn an_answer_is_refused_for_what_the_validator_found() {
    let server = Server::new().with_session("");
    let validations = records_with("validate-answer");
    assert_eq!(validations.len(), 6);

    for record in validations {
        let (is_accepted, output) = server.run(record.command);
        assert_eq!(
            is_accepted,
            record.output.contains("no errors found"),
            "{output}"
        );
        if is_accepted {
            continue;
        }

        let is_finding = |line: &&str| {
            ["timezone", "unknown", "missing"]
                .iter()
                .any(|word| line.starts_with(word))
        };
        // The list of expected keys is the stand-in's own, and a key with `_` is simply unknown.
        let finding = match record.output.lines().find(is_finding) {
            Some(line) => line.split(',').next().unwrap(),
            None => "`root_password_hashed`",
        };
        assert!(output.contains(finding), "wanted {finding} in {output}");
        assert!(!output.contains("Calling low-level installer"), "{output}");
    }
}

#[test]
fn the_disk_is_chosen_as_recorded() {
    let server = Server::new();
    let choices = records_with("| proxmox-auto-installer");
    assert_eq!(choices.len(), 3);
    for record in choices {
        assert_eq!(
            server.run(record.command).1,
            record.output,
            "{}",
            record.command
        );
    }
}

#[test]
fn a_silent_death_counts_as_success_but_a_reported_failure_does_not() {
    let record = &records_with("proxmox-auto-installer -t <a.toml")[0];
    let silent = Server::new().with_session("kill -9 $$");
    assert_eq!(silent.run(record.command), (true, record.output.to_owned()));

    // This message is from transcript 08.
    let failure = r#"{"type": "finished", "state": "err", "message": "unable to mount tmpfs on /target/tmp"}"#;
    let (is_done, output) = Server::new()
        .with_session(&format!("echo '{failure}'"))
        .run(record.command);
    assert!(!is_done);
    assert!(output.ends_with(
        "ERROR: Installation failed: low level installer returned early: unable to mount tmpfs on /target/tmp\n"
    ));
}

#[test]
fn an_empty_answer_is_fetched_and_then_refused() {
    let server = Server::new().with_session("touch started");
    let (is_done, output) = server.run(
        r#"mkdir cdrom && echo 'mode = "iso"' >cdrom/auto-installer-mode.toml && : >cdrom/answer.toml &&
           "$STANDINS" proxmox-fetch-answer >answer && proxmox-auto-installer <answer 2>&1"#,
    );
    assert!(
        !is_done && output.contains("missing field `global`"),
        "{output}"
    );
    assert!(!server.0.path().join("started").exists());
}
