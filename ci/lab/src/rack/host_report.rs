//! What a failed scenario says about the host. A server's disks are files on the host, so a single
//! write that fails there makes the server's file system read-only.

use std::path::Path;

use cias_host::runner::{Command, HostRunner, Runner};

const SHOWN_LINES: usize = 20;

/// Prints the kernel's last errors, and the free space in `directory`.
pub(super) fn print(directory: &Path) {
    print_end_of_output(
        "the last errors of the host's kernel, including those of staged faults",
        &Command::new("dmesg").args(["--level=alert,crit,err", "--time-format=iso"]),
    );
    print_end_of_output(
        "the host's free space",
        &Command::new("df").args(["-h", &directory.to_string_lossy()]),
    );
}

fn print_end_of_output(title: &str, command: &Command) {
    let text = match HostRunner::unrestricted().run(command) {
        Ok(output) => output.stdout,
        Err(error) => format!("{error:#}"),
    };

    let lines: Vec<&str> = text.lines().collect();
    eprintln!("lab: {title}:");
    for line in &lines[lines.len().saturating_sub(SHOWN_LINES)..] {
        eprintln!("  {line}");
    }
}
