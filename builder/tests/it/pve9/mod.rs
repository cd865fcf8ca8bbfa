//! The commands on an ISO of Proxmox VE 9.

mod ceph;
mod image;
mod menu;
mod refusals;
mod site;

use std::process::{Command, Output};

use crate::bench::TestBench;
use crate::common::pve9::{self, Pve9Tree};

fn bench() -> TestBench {
    TestBench::with_iso(pve9::iso)
}

/// A build directory whose ISO is made after `change`.
fn bench_with(change: impl FnOnce(&Pve9Tree)) -> TestBench {
    TestBench::with_iso(|directory| {
        let tree = pve9::tree(directory);
        change(&tree);
        tree.master()
    })
}

fn run(bench: &TestBench, line: &str) -> Output {
    bench.run(&line.split(' ').collect::<Vec<_>>())
}

/// The standard output of a command that must succeed.
fn stdout_of(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// The standard output of a shell's command line in the build directory, which must succeed.
fn shell(bench: &TestBench, line: &str) -> String {
    let mut command = Command::new("sh");
    command.args(["-ec", line]).current_dir(bench.path());
    stdout_of(command.output().unwrap())
}
