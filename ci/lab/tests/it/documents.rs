//! Runs the commands in the documents: each document in a directory of its own, its blocks in
//! order.
//!
//! The stock ISO is replaced by the builder's look-alike, the node by a directory, and the reader
//! by canned answers to the prompts. A block fenced as `sh not-run` is only counted and listed.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use cias_host::testing::Tree;
use lab::shell_blocks::{ShellBlock, parse_document};

use crate::{blocks, drift, look_alike, program, shell, standins};

/// The programs that a block may call. The test runs as root, so any other needs `not-run`.
const ALLOWED_PROGRAMS: [&str; 11] = [
    "cargo",
    "cat",
    "cd",
    "cias",
    "cias-builder",
    "cp",
    "echo",
    "ls",
    "mkdir",
    "openssl",
    "sha256sum",
];

/// The end of each prompt of `init`, with the answer. Every default is taken.
const PROMPT_ANSWERS: [(&str, &str); 5] = [
    ("Root's password for all nodes: ", "correct horse"),
    ("Once more: ", "correct horse"),
    ("mail address: ", "admin@example.com"),
    ("]: ", ""),
    ("(yes/no) ", "yes"),
];

/// The slowest block may have to compile MooseFS.
const BLOCK_TIMEOUT_SECONDS: &str = "600";

/// Appended to the node's site file, to make the simulated node the founder.
const FOUNDER_SETTING: &str = "[role]\nfounder = { serial = \"LAB-0001\" }\n";

fn count_commands(text: &str) -> usize {
    shell::commands_in_text(text).len()
}

#[test]
fn every_block_can_be_run_or_is_marked() {
    let mut checked = 0;
    for block in blocks::parse_all_documents()
        .into_iter()
        .flat_map(|(_, blocks)| blocks)
    {
        if !block.is_run {
            // Parsing checks the syntax of these blocks, too.
            shell::commands_in_text(&block.text);
            continue;
        }

        let location = &block.location;
        for argv in shell::commands_in_text(&block.text) {
            checked += 1;
            let program = argv[0].as_str();
            assert!(
                ALLOWED_PROGRAMS.contains(&program),
                "{location}: {program}: fence the block as `sh not-run`, or allow the program"
            );

            let temporary_path = argv.iter().find(|arg| arg.contains("/tmp/"));
            assert_eq!(
                temporary_path, None,
                "{location}: a second run on this machine would find the files of the first"
            );
        }
    }

    assert!(
        checked > 10,
        "only {checked} commands were seen: the search is broken"
    );
}

/// The starts of commands that ask nothing, and do harm if a command before them has failed.
const DEPENDENT_COMMANDS: [&str; 19] = [
    "cias run",
    "cias setup",
    "cias site apply",
    "cias-builder build",
    "dpkg",
    "find",
    "mv",
    "poweroff",
    "proxmox-boot-tool",
    "qm destroy",
    "qm start",
    "qemu-img",
    "reboot",
    "rm",
    "scp",
    "sgdisk",
    "sudo cias-builder pxe serve",
    "vzdump",
    "zpool replace",
];

/// A reader pastes a block into a shell that goes on after a failure.
#[test]
fn a_step_that_needs_the_one_before_is_chained_to_it() {
    let mut unchained = Vec::new();
    for (path, blocks) in blocks::parse_all_documents() {
        // The reference lists examples that have nothing to do with each other.
        if !path.starts_with("docs/") || path == "docs/reference/cli.md" {
            continue;
        }
        for block in blocks {
            for command in shell::unchained_commands(&block.text) {
                let line = command.join(" ") + " ";
                let starts_with = |start: &&str| line.starts_with(&format!("{start} "));
                if DEPENDENT_COMMANDS.iter().any(starts_with) {
                    unchained.push(format!("{}: {line}", block.location));
                }
            }
        }
    }
    assert!(unchained.is_empty(), "put && before {unchained:#?}");
}

/// As in Proxmox VE, `qm shutdown` fails if the guest ignores it, and returns at once for an HA guest.
#[test]
fn the_import_guide_backs_up_only_a_guest_that_has_stopped() {
    let guide = fs::read_to_string(drift::root().join("docs/how-to/import-guests.md")).unwrap();
    let block = &parse_document("import-guests.md", &guide).unwrap()[0];

    for (shutdown, is_backed_up) in [
        ("state=stopped", true),
        ("return 255", false),
        ("true", false),
    ] {
        let script = format!(
            "state=running\n\
             qm() {{ case $1 in shutdown) {shutdown} ;; status) echo \"status: $state\" ;; esac; }}\n\
             vzdump() {{ echo backup; }}\n{}",
            block.text
        );
        let output = Command::new("sh").args(["-c", &script]).output().unwrap();
        assert_eq!(
            output.stdout.ends_with(b"backup\n"),
            is_backed_up,
            "{shutdown}"
        );
    }
}

#[test]
fn blocks_and_their_fences_are_parsed() {
    let text =
        "# A\n\n  ```sh not-run\nmkfs /dev/x\n```\n```sh\nls\ncat a\n```\n```text\nls\n```\n";
    let found = parse_document("a.md", text).unwrap();
    let seen: Vec<_> = found
        .iter()
        .map(|block| (&*block.location, &*block.text, block.is_run))
        .collect();
    assert_eq!(
        seen,
        [
            ("a.md:3", "mkfs /dev/x\n", false),
            ("a.md:6", "ls\ncat a\n", true)
        ]
    );

    for malformed in ["```bash\nls\n```\n", "```sh notrun\nls\n```\n", "```sh\n"] {
        assert!(parse_document("a.md", malformed).is_err(), "{malformed}");
    }
}

#[test]
#[ignore = "needs the programs of ci/build; the job `documents` runs it"]
fn the_documented_commands_succeed() {
    let directory = tempfile::tempdir().unwrap();
    let iso = look_alike::live_root(directory.path());
    let mut executed = 0;
    let mut marked = Vec::new();

    for (_, blocks) in blocks::parse_all_documents() {
        let workspace = ReaderWorkspace::new(&iso);
        for block in blocks {
            let count = count_commands(&block.text);
            if block.is_run {
                workspace.run(&block);
                executed += count;
            } else {
                marked.push(format!("{} ({count} commands)", block.location));
            }
        }
    }

    println!(
        "{executed} documented commands were run; marked as not run: {}",
        marked.len()
    );
    for line in marked {
        println!("  {line}");
    }
}

/// A directory that looks like a clone of the repository with a stock ISO in it, and a simulated
/// node.
struct ReaderWorkspace {
    directory: tempfile::TempDir,
    node: Tree,
}

impl ReaderWorkspace {
    fn new(iso: &Path) -> Self {
        let machine = drift::root().join("firstboot/tests/fixtures/machines/fresh-node.txt");
        let node = Tree::from_text(&fs::read_to_string(machine).unwrap());
        let site = include_str!("../../../../firstboot/tests/support/site.toml");
        look_alike::put(
            node.path(),
            "etc/cias/site.toml",
            0o600,
            [site, FOUNDER_SETTING].concat().as_bytes(),
        );
        fs::create_dir_all(node.path().join("root")).unwrap();

        let workspace = Self {
            directory: tempfile::tempdir().unwrap(),
            node,
        };
        let here = workspace.directory.path();
        let bin = here.join("bin");
        fs::create_dir_all(bin.join("node")).unwrap();
        standins::write(&bin.join("node"));
        fs::copy(iso, here.join("proxmox-ve.iso")).unwrap();
        look_alike::publish_checksum(&here.join("proxmox-ve.iso"));
        symlink(drift::root().join("docs"), here.join("docs")).unwrap();
        symlink(target_directory(), here.join("target")).unwrap();
        symlink(
            target_directory().join("bin/cias-builder"),
            bin.join("cias-builder"),
        )
        .unwrap();

        let absolute = |path: &Path| path.canonicalize().unwrap().display().to_string();
        // Cargo builds in the real repository.
        workspace.install_script(
            "cargo",
            &format!(
                "cd {} && exec {} \"$@\"",
                absolute(&drift::root()),
                env!("CARGO")
            ),
        );

        let program = target_directory().join("bin/cias-firstboot");
        workspace.install_script(
            "cias",
            &format!(
                "ROOT={root} PATH={} exec {} --root {root} \"$@\"",
                absolute(&bin.join("node")),
                program.display(),
                root = absolute(workspace.node.path()),
            ),
        );
        workspace
    }

    fn install_script(&self, name: &str, line: &str) {
        let path = self.directory.path().join("bin").join(name);
        program::write(&path, format!("#!/bin/sh\n{line}\n"));
    }

    /// Runs a block in a pseudo-terminal of its own.
    fn run(&self, block: &ShellBlock) {
        let here = self.directory.path();
        let path = here.join("block.sh");
        fs::write(&path, &block.text).unwrap();

        let search_path = format!(
            "{}:{}",
            here.join("bin").display(),
            std::env::var("PATH").unwrap_or_default()
        );

        let mut command = Command::new("timeout");
        command
            .args([
                BLOCK_TIMEOUT_SECONDS,
                "script",
                "--quiet",
                "--return",
                "--command",
            ])
            .arg(format!("bash -euo pipefail {}", path.display()))
            .arg("/dev/null")
            .current_dir(here)
            .env("PATH", search_path);

        let (succeeded, output) = lab::terminal::converse(&mut command, answer_prompt).unwrap();
        assert!(succeeded, "{}:\n{}\n{output}", block.location, block.text);
    }
}

/// What the reader types if the screen ends with a known prompt.
fn answer_prompt(screen: &str) -> Option<String> {
    // The default is this machine's router, if it has one.
    if screen.contains("The servers' gateway") && screen.ends_with(": ") {
        return Some("10.0.0.254/8".to_owned());
    }
    // `openssl passwd` runs in a pipe, whose other program may print behind this prompt.
    if screen.contains("Password: ") {
        return Some("correct horse".to_owned());
    }
    let (_, typed) = PROMPT_ANSWERS
        .iter()
        .find(|(question, _)| screen.ends_with(question))?;
    Some((*typed).to_owned())
}

/// The directory in which `ci/build` makes `bin`.
fn target_directory() -> PathBuf {
    drift::root().join("target")
}
