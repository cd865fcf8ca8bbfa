//! Stand-ins for the programs of Proxmox VE 9's automated installer, written from
//! docs/dev/facts-pve-9.md 3 and the transcripts. The deliberate differences:
//! - The answer comes from the ISO. The root file system is ext4 or ZFS, and the network is that of
//!   the answer. There is no webhook, no first-boot program and no subscription key.
//! - An error in the answer names no line. Keys with `_` are refused, as the validator does.
//! - Patterns know only `*`, and a filter chooses one disk.
//! - All packages are unpacked by one run of dpkg, and nothing waits before the reboot.

mod answer;
mod auto;
mod disk;
mod environment;
mod session;
mod settings;
mod zfs;

use std::io::Write;

use anyhow::{Context, Result, bail, ensure};
use serde::de::DeserializeOwned;

use crate::args::Args;
use crate::host::Host;

/// Runs the installer's program that `args` names. Each logs its error, and then exits with 1.
pub fn run(mut args: Args) -> u8 {
    let host = Host::new();
    let result = match (args.take_first().as_deref(), args.program.as_str()) {
        (None, "proxmox-auto-installer") => auto::run(&host),
        (None, "proxmox-fetch-answer") => fetch_answer(&host),
        (None, "proxmox-post-hook") => answer::read_from_stdin().map(drop),
        (Some("dump-env"), "proxmox-low-level-installer") => environment::dump_env(&host),
        (Some("dump-udev"), "proxmox-low-level-installer") => environment::dump_udev(&host),
        (Some("start-session"), "proxmox-low-level-installer") => session::run(&host),
        (word, program) => Err(anyhow::anyhow!("{program}: unknown command {word:?}")),
    };
    match result {
        Ok(()) => 0,
        Err(error) => {
            log(&host, "ERROR", &format!("{error:#}"));
            1
        }
    }
}

fn fetch_answer(host: &Host) -> Result<()> {
    let settings: toml_edit::DocumentMut =
        read(host, "/cdrom/auto-installer-mode.toml")?.parse()?;
    let mode = settings.get("mode").and_then(toml_edit::Item::as_str);
    ensure!(mode == Some("iso"), "found the mode {mode:?}, wanted iso");
    let Ok(answer) = read(host, "/cdrom/answer.toml") else {
        bail!("Aborting: Could not find any answer file!");
    };
    println!("{answer}");
    Ok(())
}

/// Writes a line to standard error and to the installer's log.
fn log(host: &Host, level: &str, text: &str) {
    eprintln!("{level}: {text}");
    let file = std::fs::File::options()
        .create(true)
        .append(true)
        .open(host.path("/tmp/auto_installer.log"));
    // The line is on the console in any case.
    let _ = file.and_then(|mut file| writeln!(file, "{level}: {text}"));
}

fn read(host: &Host, path: &str) -> Result<String> {
    std::fs::read_to_string(host.path(path)).with_context(|| format!("reading {path}"))
}

fn read_json<T: DeserializeOwned>(host: &Host, path: &str) -> Result<T> {
    serde_json::from_str(&read(host, path)?).with_context(|| format!("parsing {path}"))
}

/// Writes a file, and makes its directories.
fn write(host: &Host, path: &str, text: &str) -> Result<()> {
    let file = host.path(path);
    file.parent()
        .map_or(Ok(()), std::fs::create_dir_all)
        .and_then(|()| std::fs::write(&file, text))
        .with_context(|| format!("writing {path}"))
}

/// Runs a command whose arguments have no spaces.
fn run_line(host: &Host, line: &str) -> Result<()> {
    let mut words = line.split(' ');
    let program = words.next().unwrap_or_default();
    let status = host
        .command(program)
        .args(words)
        .env("DEBIAN_FRONTEND", "noninteractive")
        .env("LVM_SUPPRESS_FD_WARNINGS", "1")
        .stdin(std::process::Stdio::null())
        .status()
        .with_context(|| format!("running {program}"))?;
    ensure!(status.success(), "command '{line}' failed: {status}");
    Ok(())
}

/// The standard output of a command.
fn output_of(host: &Host, program: &str, args: &[&str]) -> Result<String> {
    let output = host.command(program).args(args).output();
    let output = output.with_context(|| format!("running {program}"))?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
