//! `cias-builder write`: puts an ISO onto a USB drive, a card or a disk.
//!
//! [`candidates`] lists the disks, [`safety`] says why one is refused, [`device`] opens the chosen
//! one exclusively, and [`transfer`] writes and compares.

mod candidates;
mod device;
mod image;
mod safety;
mod transfer;

use std::path::PathBuf;

use anyhow::Result;
use candidates::TargetDisks;
use cias_host::interrupt::Interrupt;
use cias_host::outcome::ErrorClass;
use cias_host::prompt;
use clap::Args;
use image::HybridIso;
use serde::Serialize;

use crate::io::output;

/// Arguments of `write`.
#[derive(Debug, Args)]
#[command(after_long_help = "\
Exit codes: 0 written and compared, or listed; 1 the disk is broken or was
pulled out; 3 the ISO is not usable, or there is no such disk; 5 the disk is
refused, or the question was not answered with yes: nothing was written;
130 interrupted.

Examples:
  cias-builder write cluster.iso
  cias-builder write cluster.iso /dev/sdb
  cias-builder write --yes --json cluster.iso /dev/sdb
  cias-builder write cluster.iso /dev/sdc --fixed-disk /dev/sdc")]
pub struct WriteArgs {
    /// The ISO, or the drive that it is in
    #[arg(value_name = "ISO")]
    pub iso: PathBuf,
    /// The USB drive, card or disk that is overwritten; without it, all are listed
    #[arg(value_name = "DEVICE")]
    pub device: Option<PathBuf>,
    /// Take DEVICE although it is neither a USB drive nor an SD card; name it again here
    ///
    /// A disk that is in use is refused all the same.
    #[arg(long, value_name = "DEVICE", requires = "device")]
    pub(crate) fixed_disk: Option<PathBuf>,
    /// Do not ask before the disk is overwritten
    #[arg(long)]
    pub yes: bool,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

#[derive(Debug, Serialize)]
struct WriteReport {
    iso: String,
    device: PathBuf,
    bytes: u64,
    model: Option<String>,
    serial: Option<String>,
    warnings: Vec<String>,
}

/// Writes the ISO to the device, or lists the disks if none is named.
pub fn run(args: &WriteArgs) -> Result<()> {
    let interrupt = Interrupt::install()?;
    let runner = crate::io::runner::interruptible(&interrupt);
    let iso = interrupt.exit_on_signal_during(|| HybridIso::open(&args.iso))?;
    let Some(device) = &args.device else {
        let found =
            interrupt.exit_on_signal_during(|| TargetDisks::examine(&runner, &iso, None))?;
        return output::print_result(args.json, &found.to_list(), &found.to_text(&iso));
    };
    let choose = || TargetDisks::choose(&runner, &iso, device, args.fixed_disk.as_deref());
    let chosen = interrupt.exit_on_signal_during(choose)?;
    let open_disk = device::open_exclusively(&chosen)?;
    // Examine the disk again, now that nothing can change it: what is shown is what will be lost.
    let chosen = interrupt.exit_on_signal_during(choose)?;
    device::require_same_disk(&open_disk, &chosen)?;

    let mut warnings: Vec<String> = iso.note().into_iter().collect();
    for warning in &warnings {
        output::note(warning);
    }

    eprint!("{}", chosen.data_loss_warning());
    if !args.yes {
        interrupt.exit_on_signal_during(|| confirm_overwrite(&iso))?;
    }

    transfer::transfer(&open_disk, &chosen.disk, iso.source.as_ref(), &interrupt)?;
    drop(open_disk);
    if let Some(warning) = device::reread_partitions(&runner, &chosen) {
        output::note(&warning);
        warnings.push(warning);
    }

    let path = chosen.disk.path.clone();
    let bytes = iso.size();
    if args.json {
        return output::print_json(&WriteReport {
            iso: iso.display_path(),
            device: path,
            bytes,
            model: chosen.disk.model,
            serial: chosen.disk.serial,
            warnings,
        });
    }

    let next = if chosen.is_portable() {
        "You can pull it out."
    } else {
        "Start a server from it."
    };
    output::print_text(&format!(
        "{}: {bytes} bytes of {} written and compared. {next}\n",
        path.display(),
        iso.display_path()
    ))
}

/// Asks whether the disk may be overwritten. Anything but yes is a refusal.
fn confirm_overwrite(iso: &HybridIso) -> Result<()> {
    let refused = |what: &str| ErrorClass::Refused.error(format!("{what}: nothing was written"));
    if !prompt::has_terminal() {
        return Err(refused(
            "there is no terminal to ask at, and --yes was not given",
        ));
    }

    let answer = prompt::ask(&format!("Write {} to it? (yes/no) ", iso.display_path()))?;
    match answer.trim() {
        "yes" | "y" => Ok(()),
        _ => Err(refused("the answer was not yes")),
    }
}
