//! Runs the shell steps of the pipelines in docs/examples/ci.
//!
//! Stand-in: `sudo`, `chown` and `apt-get` are scripts. The .deb is a script that calls the builder,
//! and asks `try` for so few servers that it stops after reading its options and the ISO.

use std::fs;
use std::process::{Command, Output};

use cias_host::needs_program;

use crate::bench::{HASH, TestBench};
use crate::common;
use crate::mirror_bench::{assert_success, text};
use crate::program;
use crate::secrets::bench_with_secrets_elsewhere;

const GITHUB_WORKFLOW: &str = include_str!("../../../docs/examples/ci/github.yml");
const GITLAB_PIPELINE: &str = include_str!("../../../docs/examples/ci/gitlab.yml");

/// The only conditions that a shell step of the workflow may have.
const ON_REQUEST: &str = "inputs.try";
const UNLESS_PULL_REQUEST: &str = "github.event_name != 'pull_request'";

const STAND_IN_APT_GET: &str = r#"#!/bin/sh
for argument; do
    case $argument in ./*.deb) install "$argument" "${0%/*}/cias-builder" || exit ;; esac
done
"#;

/// Ends gpg's agent with the script that has started it.
const STOP_GPG_AGENT: &str = "trap 'gpgconf --kill gpg-agent' EXIT";

/// The lines that are indented below the first line that is `key`.
fn nested_lines<'a>(yaml: &'a str, key: &str) -> Vec<&'a str> {
    let indent = |line: &str| line.len() - line.trim_start().len();
    let mut lines = yaml.lines().skip_while(|line| line.trim() != key);
    let Some(parent) = lines.next() else {
        return Vec::new();
    };
    lines
        .take_while(|line| line.is_empty() || indent(line) > indent(parent))
        .collect()
}

/// A CI runner with a checkout of the site's repository, and a directory as the web server.
struct CiRunner {
    bench: TestBench,
}

impl CiRunner {
    fn new() -> Self {
        let bench = bench_with_secrets_elsewhere();
        let root = bench.path();
        let package = format!(
            "#!/bin/sh\n[ \"$1\" != build ] || set -- \"$@\" --firstboot ../cias-firstboot \
             --without=keepalived\n[ \"$1\" != try ] || set -- \"$@\" --servers=1 --until=takeover\n\
             exec '{}' \"$@\"\n",
            env!("CARGO_BIN_EXE_cias-builder")
        );
        common::put(root, "cias-builder.deb", 0o644, package.as_bytes());
        program::write(&root.join("bin/apt-get"), STAND_IN_APT_GET);
        program::write(&root.join("bin/sudo"), b"#!/bin/sh\nexec \"$@\"\n");
        program::write(&root.join("bin/chown"), b"#!/bin/sh\n");
        common::put(root, "checkout/site.toml", 0o644, &bench.bytes("site.toml"));

        let runner = Self { bench };
        let record_checksums = "mkdir downloads\ncp ../cias-builder.deb downloads\n\
             cp ../in.iso downloads/proxmox-ve.iso\n\
             sha256sum downloads/* >downloads.sha256\nrm -r downloads";
        assert_success(&runner.run_script(record_checksums, &[]));

        let make_key = format!(
            "{STOP_GPG_AGENT}\nmkdir -m 700 \"$GNUPGHOME\"\n\
             gpg --batch --passphrase '' --quick-generate-key cias-iso future-default default never\n\
             gpg --armor --export cias-iso >iso-key.asc"
        );
        assert_success(&runner.run_script(&make_key, &[]));
        runner
    }

    fn run_script(&self, script: &str, variables: &[(&str, &str)]) -> Output {
        let root = self.bench.path().display();
        let search_path = format!("{root}/bin:{}", std::env::var("PATH").unwrap());
        let output = Command::new("bash")
            .args(["-e", "-c", script])
            .current_dir(self.bench.path().join("checkout"))
            .env("PATH", search_path)
            .env("GNUPGHOME", format!("{root}/gnupg"))
            .env("BUILDER_URL", format!("file://{root}/cias-builder.deb"))
            .env("ISO_URL", format!("file://{root}/in.iso"))
            .envs(variables.iter().copied())
            .output()
            .unwrap();

        let log = text(&output.stdout) + &text(&output.stderr);
        assert!(!log.contains(HASH), "a secret is in the log: {log}");
        output
    }

    /// Runs the workflow up to its first failure, and returns the output of the last step.
    fn run_github(&self, event: &str, is_private: bool) -> Output {
        let secrets = text(&self.bench.bytes("vault"));
        let is_private = is_private.to_string();
        let evaluate = |expression: &str| match expression {
            "${{ secrets.CIAS_SECRETS }}" if event == "pull_request" => "",
            "${{ secrets.CIAS_SECRETS }}" => secrets.as_str(),
            "${{ github.event.repository.private }}" => is_private.as_str(),
            other => panic!("this test cannot evaluate {other}"),
        };

        let mut last = None;
        for step in GITHUB_WORKFLOW.split("\n      - ").skip(1) {
            let script = nested_lines(step, "run: |").join("\n");
            assert_eq!(script.is_empty(), step.starts_with("uses: "), "{step}");
            let condition = step
                .lines()
                .find_map(|line| line.trim().strip_prefix("if: "));
            let runs = match condition {
                _ if script.is_empty() => false,
                None => true,
                Some(UNLESS_PULL_REQUEST) => event != "pull_request",
                Some(ON_REQUEST) => event == "workflow_dispatch",
                Some(other) => panic!("this test cannot evaluate {other}"),
            };
            if !runs {
                continue;
            }

            let mut variables = Vec::new();
            for line in nested_lines(step, "env:") {
                let (name, expression) = line.trim().split_once(": ").unwrap();
                variables.push((name, evaluate(expression)));
            }

            let output = self.run_script(&script, &variables);
            if !output.status.success() {
                return output;
            }
            last = Some(output);
        }
        last.unwrap()
    }

    /// Runs one job. `check` does not get the protected variable with the secrets.
    fn run_gitlab(&self, job: &str, visibility: &str) -> Output {
        let script_of = |key: &str| {
            let section = nested_lines(GITLAB_PIPELINE, key).join("\n");
            let script = nested_lines(&section, "- |").join("\n");
            assert!(!script.is_empty(), "{key}");
            script
        };
        let script = [script_of("default:"), script_of(&format!("{job}:"))].join("\n");

        let mut variables = vec![("CI_PROJECT_VISIBILITY", visibility)];
        if job != "check" {
            common::put(
                self.bench.path(),
                "variable",
                0o666,
                &self.bench.bytes("vault"),
            );
            variables.push(("SITE_SECRETS", "../variable"));
        }
        self.run_script(&script, &variables)
    }

    fn has_artifact(&self) -> bool {
        self.bench.path().join("checkout/cluster.iso.gpg").exists()
    }

    fn assert_built_the_workstations_iso(&self) {
        let decrypt = format!(
            "{STOP_GPG_AGENT}\ntest ! -e cluster.iso\ngpg --output cluster.iso --decrypt cluster.iso.gpg"
        );
        assert_success(&self.run_script(&decrypt, &[]));
        assert!(self.bench.bytes("checkout/cluster.iso") == self.bench.bytes("wanted.iso"));
        assert_success(&self.run_script("sha256sum --check cluster.iso.sha256", &[]));
    }

    fn assert_refused(&self, output: &Output, wanted: &str) {
        assert!(
            !output.status.success() && !self.has_artifact(),
            "{output:?}"
        );
        assert!(text(&output.stderr).contains(wanted), "{output:?}");
    }
}

#[test]
fn the_github_workflow_checks_a_pull_request_and_builds_from_its_cache() {
    needs_program!("curl");
    needs_program!("gpg");
    let runner = CiRunner::new();

    let plan = assert_success(&runner.run_github("pull_request", true));
    assert!(
        plan.contains("founder ") && !runner.has_artifact(),
        "{plan}"
    );

    fs::remove_file(runner.bench.path().join("in.iso")).unwrap();
    runner.assert_refused(&runner.run_github("push", false), "must be private");
    assert_success(&runner.run_github("push", true));
    runner.assert_built_the_workstations_iso();
}

#[test]
fn the_gitlab_pipeline_checks_a_merge_request_and_builds_from_its_cache() {
    needs_program!("curl");
    needs_program!("gpg");
    let runner = CiRunner::new();

    let plan = assert_success(&runner.run_gitlab("check", "private"));
    assert!(
        plan.contains("founder ") && !runner.has_artifact(),
        "{plan}"
    );

    fs::remove_file(runner.bench.path().join("in.iso")).unwrap();
    runner.assert_refused(&runner.run_gitlab("build", "public"), "must be private");
    assert_success(&runner.run_gitlab("build", "private"));
    runner.assert_built_the_workstations_iso();
}

#[test]
fn both_pipelines_give_the_built_iso_to_try_on_request() {
    needs_program!("curl");
    needs_program!("gpg");
    let runner = CiRunner::new();

    let refusal = "a takeover needs three servers";
    runner.assert_refused(&runner.run_github("workflow_dispatch", true), refusal);
    runner.assert_refused(&runner.run_gitlab("try", "private"), refusal);
}

#[test]
fn both_pipelines_stop_at_a_download_with_another_checksum() {
    needs_program!("curl");
    needs_program!("gpg");
    let runner = CiRunner::new();
    let longer = [runner.bench.bytes("in.iso"), vec![0; 2048]].concat();
    fs::write(runner.bench.path().join("in.iso"), longer).unwrap();

    runner.assert_refused(&runner.run_github("push", true), "did NOT match");
    runner.assert_refused(&runner.run_gitlab("build", "private"), "did NOT match");
}

#[test]
#[ignore = "needs actionlint, which Debian 12 has no package of"]
fn the_github_workflow_passes_actionlint() {
    let directory = tempfile::tempdir().unwrap();
    let workflow = directory.path().join("iso.yml");
    fs::write(&workflow, GITHUB_WORKFLOW).unwrap();

    let output = Command::new("actionlint")
        .arg(&workflow)
        .output()
        .expect("actionlint is in PATH");

    assert!(output.status.success(), "{}", text(&output.stdout));
}
