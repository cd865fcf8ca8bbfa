//! A stand-in for `vzrestore`, after `bin/vzrestore` and `PVE/API2/OpenVZ.pm` of pve-manager 3.2.
//! It knows no `-force`, restores no scripts, and calls no `vzctl`.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use crate::args::Args;
use crate::db::vm::GuestKind;
use crate::failure::die;
use crate::host::Host;
use crate::{etc_pve, pvesm};

/// Where vzdump puts a container's configuration, below its private directory.
pub(super) const SAVED_CONFIG: &str = "etc/vzdump/vps.conf";

/// Like the real program, notices only at the very end that another node has the VMID.
pub fn run(mut args: Args) -> Result<u8> {
    let host = Host::new();
    let storage = args
        .take_value("-storage")
        .unwrap_or_else(|| "local".to_owned());
    let (archive, id) = args
        .take_first()
        .zip(args.take_first())
        .context("400 not enough arguments")?;
    args.require_empty()?;

    let directory = pvesm::container_directory(&host, &storage)?;
    if !host.path(&archive).is_file() {
        return Err(die(2, format!("can't find file '{archive}'")));
    }
    let config_path =
        super::config_directory(&host, &host.name(), GuestKind::OpenVz).join(format!("{id}.conf"));
    ensure!(!config_path.exists(), "CT {id} already exists");
    etc_pve::require_quorum(&host)?;

    let private = format!("{directory}/{id}");
    let root = format!("/var/lib/vz/root/{id}");
    for directory in [&private, &root] {
        ensure!(
            !host.path(directory).is_dir(),
            "unable to create CT {id} - directory '{directory}' already exists"
        );
    }

    let restored = extract(&host, &archive, &private, &root, &config_path);
    if restored.is_err() {
        for directory in [&private, &root] {
            fs::remove_dir_all(host.path(directory))?;
        }
    }
    restored?;
    Ok(0)
}

fn extract(
    host: &Host,
    archive: &str,
    private: &str,
    root: &str,
    config_path: &Path,
) -> Result<()> {
    let target = host.path(private);
    fs::create_dir_all(&target)?;
    fs::create_dir_all(host.path(root))?;
    println!("extracting archive '{archive}'");
    host.run(
        "tar",
        &[
            "xpf",
            &host.path(archive).to_string_lossy(),
            "--sparse",
            "-C",
            &target.to_string_lossy(),
        ],
    )?;

    println!("restore configuration to '{}'", config_path.display());
    let mut text = String::new();
    for line in fs::read_to_string(target.join(SAVED_CONFIG))?.lines() {
        let line = match line.split_once('=') {
            Some(("VE_ROOT", _)) => format!("VE_ROOT=\"{root}\""),
            Some(("VE_PRIVATE", _)) => format!("VE_PRIVATE=\"{private}\""),
            _ => line.to_owned(),
        };
        text.extend([&line, "\n"]);
    }
    etc_pve::write(config_path, text.as_bytes())?;
    Ok(fs::remove_dir_all(target.join("etc/vzdump"))?)
}
