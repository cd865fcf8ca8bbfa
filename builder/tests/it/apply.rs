//! `cias-builder apply`. The lab's scenario `apply` runs it against a cluster.
//!
//! Stand-in: an `ssh` that records each call, and gives the next of the test's answers.

use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Stdio};

use cias_site::changes::ApplyInput;
use serde_json::{Value, json};

use crate::bench::HASH;

const SSH: &str = r#"#!/bin/sh
echo "$*" >>calls
number=$(wc -l <calls)
cat >"input-$number"
echo 'debug1: Server accepts key: /home/me/.ssh/id ED25519 SHA256:abc+/9 agent' >&2
echo 'Welcome'
. "./answer-$number"
"#;

const LOST: &str = "echo 'Connection reset by peer' >&2; exit 255";

fn answer(document: &Value) -> String {
    format!("cat <<'END'\ncias: working\n{document:#}\nEND")
}

fn report(changed: bool) -> String {
    let steps = ["pve1: changes network.dns"];
    answer(
        &json!({"changed": changed, "reboots": false, "awaiting_reboot": [], "steps": steps, "left": []}),
    )
}

fn error(code: i32, message: &str) -> String {
    answer(&json!({"error": {"class": "any", "code": code, "message": message}}))
}

struct Workstation(tempfile::TempDir);

impl Workstation {
    fn new(answers: &[&str]) -> Self {
        let this = Self(tempfile::tempdir().unwrap());
        this.put("ssh", SSH);
        for (number, answer) in (1..).zip(answers) {
            this.put(&format!("answer-{number}"), answer);
        }
        let init = format!(
            "init --mail a@example.com --accept-eula --password-hash {HASH} --secrets keys.toml"
        );
        this.assert_prints(&init, "", 0, "");
        this
    }

    fn put(&self, name: &str, text: &str) {
        let path = self.0.path().join(name);
        fs::write(&path, text).unwrap();
        fs::set_permissions(path, PermissionsExt::from_mode(0o755)).unwrap();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.0.path().join(name)).unwrap_or_default()
    }

    /// Returns standard output.
    fn assert_prints(&self, line: &str, typed: &str, code: i32, part: &str) -> String {
        let mut builder = Command::new(env!("CARGO_BIN_EXE_cias-builder"))
            .args(line.split(' '))
            .current_dir(self.0.path())
            .env("PATH", format!("{}:/usr/bin:/bin", self.0.path().display()))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        write!(builder.stdin.take().unwrap(), "{typed}").unwrap();
        let output = builder.wait_with_output().unwrap();

        let stdout = String::from_utf8(output.stdout).unwrap();
        let printed = String::from_utf8(output.stderr).unwrap() + &stdout;
        assert_eq!(output.status.code(), Some(code), "{printed}");
        assert!(printed.contains(part), "{printed}");
        stdout
    }
}

#[test]
fn the_secrets_and_the_hooks_travel_on_standard_input_after_a_yes() {
    let changed = report(true);
    let workstation = Workstation::new(&[&report(false), &changed, &changed]);
    workstation.put("hook.sh", "#!/bin/sh\n");
    let hook = "[[hook]]\nname = 'a'\nonce_per = 'node'\nscript = 'hook.sh'\n";
    workstation.put("site.toml", &(workstation.read("site.toml") + hook));

    let line = "apply site.toml --host pve2 --json";
    let json = workstation.assert_prints(line, "yes\n", 0, "network.dns\nType yes");
    assert_eq!(
        serde_json::from_str::<Value>(&json).unwrap()["changed"],
        true
    );

    let calls = workstation.read("calls");
    let last = "-- pve2 /usr/sbin/cias-firstboot site apply - --yes --json ";
    assert!(calls.contains(last) && !calls.contains(HASH), "{calls}");
    assert_eq!(workstation.read("input-1"), "");
    let input: ApplyInput = serde_json::from_str(&workstation.read("input-3")).unwrap();
    assert_eq!(input.login_key.unwrap(), "SHA256:abc+/9");
    let sent = cias_site::from_text(&input.text).unwrap();
    assert_eq!(sent.site.root_password_hash, HASH);
    assert_eq!(
        sent.hooks[0].embedded.get("hook.sh").unwrap(),
        b"#!/bin/sh\n"
    );
}

#[test]
fn nothing_is_applied_without_a_difference_a_yes_and_a_node() {
    let (same, changed) = (report(false), report(true));
    for (answers, option, code, part) in [
        (&[&*same, &same][..], "--yes", 0, "working"),
        (&[&same, &same], "--dry-run", 0, "has the site file"),
        (&[&same, &changed], "--dry-run", 7, "differs from site.toml"),
        (&[&same, &changed], "--json", 5, "not confirmed"),
        (
            &[&same, &error(5, "refused: no")],
            "--yes",
            5,
            "10.254.0.1: refused: no",
        ),
        (
            &[LOST],
            "--yes",
            6,
            "root@10.254.0.1: Connection reset by peer",
        ),
        (&["exit 127"], "--yes", 5, "has no CIAS"),
        (&[&error(2, "unknown")], "--yes", 5, "older version"),
    ] {
        let workstation = Workstation::new(answers);
        workstation.assert_prints(&format!("apply site.toml {option}"), "", code, part);
        assert_eq!(workstation.read("calls").lines().count(), answers.len());
    }
}

#[test]
fn a_bad_file_reaches_no_node() {
    let workstation = Workstation::new(&[]);
    workstation.put(
        "site.toml",
        &(workstation.read("site.toml") + "[netwrok]\n"),
    );
    workstation.assert_prints("apply site.toml --yes", "", 3, "netwrok");
    assert_eq!(workstation.read("calls"), "");
}

#[test]
fn after_a_lost_connection_only_the_clusters_state_counts() {
    let (same, changed) = (report(false), report(true));
    for (end, code, part) in [
        (&[&*same, &same][..], 0, "the cluster has the site file"),
        (&[&same, &changed], 6, "not complete"),
        (&[&error(1, "the update has stopped")], 1, "has stopped"),
    ] {
        let answers = [&[&same, &changed, LOST, &same], end].concat();
        let workstation = Workstation::new(&answers);
        workstation.assert_prints("apply site.toml --yes", "", code, part);
        assert_eq!(workstation.read("calls").matches("--yes").count(), 1);
    }
}

#[test]
fn what_is_left_to_the_user_outlasts_the_reboot_of_the_node() {
    let rebooting = |goes_on, left: &[&str]| {
        answer(
            &json!({"changed": true, "reboots": true, "goes_on": goes_on, "awaiting_reboot": [], "steps": [], "left": left}),
        )
    };
    let (same, shutdown) = (report(false), error(130, "interrupted"));
    let booting = "echo 'Permission denied (publickey).' >&2; exit 255";
    let (plan, run) = (rebooting(false, &[]), rebooting(true, &["add a key"]));
    let workstation = Workstation::new(&[
        &same, &plan, &run, &same, &shutdown, booting, &same, &same, &same,
    ]);
    workstation.assert_prints("apply site.toml --yes", "", 0, "left to you: add a key");
    assert!(workstation.read("calls").contains("--yes --reboot"));

    let workstation = Workstation::new(&[&same, &same]);
    workstation.assert_prints("apply site.toml --yes --no-reboot", "", 0, "");
    assert!(!workstation.read("calls").contains("--reboot"));
}

#[test]
fn the_default_host_is_the_founder_whatever_entry_comes_first() {
    let entries = "[[nodes.machine]]\nserial = 'SPARE'\naddress = '10.254.77.1'\n\
                   [[nodes.machine]]\nserial = 'FIRST'\naddress = '10.254.77.2'\n";
    for (pin, wanted) in [
        ("", "root@10.254.0.1:"),
        ("[role.founder]\nserial = 'FIRST'\n", "root@10.254.77.2:"),
    ] {
        let workstation = Workstation::new(&[LOST]);
        workstation.put(
            "site.toml",
            &(workstation.read("site.toml") + entries + pin),
        );
        workstation.assert_prints("apply site.toml --yes", "", 6, wanted);
    }
}
