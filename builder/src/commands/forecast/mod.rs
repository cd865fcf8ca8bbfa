//! `cias-builder match`: predicts what a site file would do on servers, from their
//! `cias facts --json`.

mod ceph;
mod facts;
mod machine;
mod text;
mod uncertainties;

use std::path::PathBuf;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use cias_host::text::lines;
use cias_machine::install::site_check;
use cias_site::Site;
use clap::Args;
use machine::ServerForecast;
use serde_json::json;

use crate::formats::iso9660::IsoImage;
use crate::io::{output, quote};
use crate::source::family;
use crate::source::secrets::SecretsArgs;

/// Arguments of `match`.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Exit codes: 0 it would install, on each machine; 3 the site file or the facts
can't be used; 5 the installer would refuse one, one lacks a data disk that its
entry names, or Ceph could not work, for the reason that is shown.

Examples:
  cias facts --json >facts.json
  cias-builder match --iso proxmox-ve.iso site.toml facts.json
  ssh root@10.0.0.7 cias facts --json | cias-builder match site.toml -
  cias-builder match --json site.toml rack-a/*.json")]
pub struct MatchArgs {
    /// The site file
    #[arg(value_name = "SITE")]
    pub site: PathBuf,
    /// What `cias facts --json` printed on the server, or - for standard input; several give a
    /// line each
    ///
    /// The server may run any Linux: copy the program cias-firstboot there, and run
    /// `./cias-firstboot facts --json` as root.
    #[arg(value_name = "FACTS", required = true)]
    pub facts: Vec<PathBuf>,
    /// Where the site's secrets come from.
    #[command(flatten)]
    pub secrets: SecretsArgs,
    /// Predict for the release of Proxmox VE on this ISO, stock or built
    ///
    /// Without it the site must have proxmox.version.
    #[arg(long, value_name = "IN")]
    pub iso: Option<PathBuf>,
    /// Suppose that a person types cias-reinstall in the boot menu
    ///
    /// This allows the installer to overwrite a finished installation.
    #[arg(long)]
    pub reinstall: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

/// Prints what would happen on each server. Nothing is printed if one of the files can't be used.
pub(crate) fn run(args: &MatchArgs) -> Result<()> {
    let is_stdin = |path: &PathBuf| path.as_os_str() == facts::STDIN_PATH;
    if args.secrets.file.as_ref().is_some_and(is_stdin) && args.facts.iter().any(is_stdin) {
        return Err(ErrorClass::Usage.error(
            "standard input can hold the secrets or the facts, but not both: name a file for one",
        ));
    }

    let loaded = args.secrets.load_site(&args.site)?;
    let site_file = quote::shown(&args.site);
    let platform = match (&args.iso, loaded.site.proxmox.version) {
        (Some(iso), _) => family::of(&IsoImage::open_partially(iso, &|_| false)?).platform(),
        (None, Some(version)) => family::of_version(version).platform(),
        (None, None) => {
            return Err(ErrorClass::BadInput.error(format!(
                "Proxmox VE 3.2 and 9 can erase different disks: give --iso, or set proxmox.version in {site_file}"
            )));
        }
    };
    site_check::ensure_supported(platform, &site_file, &loaded.site)?;

    let mut machines = Vec::new();
    let mut unusable = Vec::new();
    for path in &args.facts {
        let forecast = facts::read(path).and_then(|survey| {
            ServerForecast::new(
                platform,
                &loaded.site,
                &site_file,
                facts::display_name(path),
                &survey,
                args.reinstall,
            )
        });
        match forecast {
            Ok(machine) => machines.push(machine),
            Err(error) => unusable.push(format!("{error:#}")),
        }
    }

    if !unusable.is_empty() {
        return Err(ErrorClass::BadInput.error(unusable.join("\n")));
    }
    if args.json {
        output::print_json(&json!({
            "machines": machines,
            "platform": platform.name(),
            // A field that was released stays, because scripts may read it.
            "platform_assumed": false,
        }))?;
    } else {
        output::print_text(&lines(&text::format_forecasts(&machines)))?;
    }

    warn_of_missing_storage(&machines, &loaded.site);
    if loaded.site.moosefs.enable || loaded.site.ceph.enable {
        warn_of_mixed_disks(&machines, false);
    }
    if loaded.site.disks.zfs_pool.is_some() {
        // Each server has a pool of its own.
        for machine in machines.iter().filter(|it| it.refusal.is_none()) {
            warn_of_mixed_disks(std::slice::from_ref(machine), true);
            if !machine.data.iter().any(|disk| disk.zfs_pool) {
                log::warn!("{}: no disk would go into a new ZFS pool", machine.facts);
            }
        }
    }

    let refused: Vec<&str> = machines
        .iter()
        .filter(|machine| machine.refusal.is_some())
        .map(|machine| machine.facts.as_str())
        .collect();
    if !refused.is_empty() {
        return Err(ErrorClass::Refused.error(format!(
            "{}: the installer would refuse, for the reason that is marked REFUSED",
            refused.join(", ")
        )));
    }
    if let Some(machine) = machines.iter().find(|it| !it.unmatched_disks.is_empty()) {
        let why = machine.unmatched_disks.join("; ");
        return Err(
            ErrorClass::Refused.error(format!("{}: {why}: correct its entry", machine.facts))
        );
    }
    if loaded.site.ceph.enable {
        ceph::require_usable(&machines)?;
    }
    Ok(())
}

fn warn_of_missing_storage(machines: &[ServerForecast], site: &Site) {
    let remedy = if !site.disks.enable {
        "disks.enable = true lets the nodes use their other disks"
    } else if site.install.filesystem.is_zfs() {
        "add a blank disk, because a system disk with ZFS cannot spare a part for it"
    } else {
        "disks.system_volume_gib takes a part of the system disk for it"
    };
    if machines.iter().all(|machine| machine.lacks_data_disk) {
        log::warn!(
            "no data disk: the cluster has no shared storage until a node has one, so guests \
             cannot fail over, and backups stay on their node; {remedy}"
        );
    }
}

/// MooseFS, Ceph and ZFS spread their data over all data disks, whatever their speed.
fn warn_of_mixed_disks(machines: &[ServerForecast], in_zfs_pool: bool) {
    let example = |rotational: bool| {
        machines.iter().find_map(|machine| {
            let mut used = machine.data.iter().filter(|disk| disk.is_used());
            let disk = used.find(|it| it.zfs_pool == in_zfs_pool && it.rotational == rotational)?;
            Some(format!("{}: {}", machine.facts, disk.name))
        })
    };
    if let Some((hard_disk, ssd)) = example(true).zip(example(false)) {
        log::warn!(
            "hard disks ({hard_disk}) and SSDs ({ssd}) would form one pool, in which a write waits \
             for its slowest copy: name the models of one kind in disks.match"
        );
    }
}
