//! One run of xorriso that adds and moves files on the copy of the image by growing it.
//!
//! The blocks of the stock files stay where they are, so zisofs files stay compressed
//! (docs/dev/facts.md 1.3). Only the directory tree and the added files are written after the old
//! end, and the first 64 KiB are rewritten to point there. All dates, owners and modes are given,
//! so that the same inputs give the same bytes.

use std::fs::FileTimes;
use std::io::{self, Read};
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, anyhow};
use cias_host::outcome::ErrorClass;
use cias_host::runner::{Command, Runner};
use jiff::civil::DateTime;
use jiff::tz::Offset;

use crate::formats::iso9660::{IsoImage, VolumeInfo};
use crate::formats::mbr::UsbBoot;
use crate::image::plan::BuildPlan;
use crate::io::host_tools;
use crate::io::workdir::create_private_file;

/// xorriso writes some tens of MiB.
const XORRISO_TIMEOUT: Duration = Duration::from_mins(30);
/// The date for an image that has none: the release day of Proxmox VE 3.2.
const FALLBACK_DATE: &str = "2014031000000000";
/// The staged file with the MBR boot code. All other staged files have numbers as names.
const BOOT_CODE_FILE: &str = "mbr";

/// What xorriso does with the boot records of the stock image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BootRecords {
    /// It writes them again, and a partition table that covers the whole new image.
    Rewrite,
    /// It leaves the boot images and the first 32 KiB as they are, as Proxmox's own tool does. It
    /// can't write this image's partition tables again (docs/dev/facts-pve-9.md 2.4).
    Keep,
}

/// Dates for everything that is written, taken from the source image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct VolumeDates {
    /// 16 digits, as in the volume descriptor.
    pub(crate) volume: String,
    /// That date in seconds since 1970 (UTC).
    pub(crate) epoch: u64,
}

impl VolumeDates {
    /// The creation date of the stock volume.
    pub(crate) fn creation_of(volume: &VolumeInfo) -> Self {
        Self::parse(&volume.created)
            .or_else(|| Self::parse(FALLBACK_DATE))
            .unwrap_or(Self {
                volume: FALLBACK_DATE.to_owned(),
                epoch: 0,
            })
    }

    /// The modification date of the stock volume. It is the UUID by which GRUB finds the install
    /// media (docs/dev/facts-pve-9.md 2.3), so no other date can stand in for it.
    pub(crate) fn uuid_of(volume: &VolumeInfo) -> Result<Self> {
        let date = &volume.modified;
        Self::parse(date)
            .with_context(|| format!("found {date:?} as the volume's UUID, wanted a date"))
    }

    fn parse(digits: &str) -> Option<Self> {
        Some(Self {
            volume: digits.to_owned(),
            epoch: parse_volume_date(digits)?,
        })
    }
}

/// Parses `YYYYMMDDhhmmsscc` as UTC, into seconds since 1970. `None` unless it is a date from 1970
/// to 2105.
fn parse_volume_date(digits: &str) -> Option<u64> {
    if digits.len() != 16 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }

    let time = DateTime::strptime("%Y%m%d%H%M%S", &digits[..14]).ok();
    let time = time.filter(|time| time.year() <= 2105)?;
    u64::try_from(Offset::UTC.to_timestamp(time).ok()?.as_second()).ok()
}

/// The name and version of xorriso; fails if it is not installed.
pub(crate) fn xorriso_version(runner: &dyn Runner) -> Result<String> {
    let output = runner.run(&host_tools::XORRISO.command()?.arg("-version"))?;
    let line = output
        .stdout
        .lines()
        .find(|line| line.contains(|c: char| c.is_ascii_digit()));
    let name_and_version = line.unwrap_or_default().split(" : ").next();
    Ok(name_and_version.unwrap_or_default().trim().to_owned())
}

/// Writes the added files into the empty directory `stage`, with numbers as names. Some hold
/// secrets, so only this user can read them; on the image they get the modes of the plan.
pub(crate) fn stage_files(plan: &BuildPlan, dates: &VolumeDates, stage: &Path) -> Result<()> {
    for (index, added) in plan.added.iter().enumerate() {
        let path = stage.join(index.to_string());
        match &added.on_disk {
            Some(range) => write_staged_file(&path, range.reader()?, dates)?,
            None => write_staged_file(&path, &*added.bytes, dates)?,
        }
    }
    Ok(())
}

/// Writes a file for xorriso. Avoids `files::write`, because the file is
/// temporary and every sync would also wait for the copy of the image.
fn write_staged_file(path: &Path, mut content: impl Read, dates: &VolumeDates) -> Result<()> {
    let date = SystemTime::UNIX_EPOCH + Duration::from_secs(dates.epoch);
    create_private_file(path)
        .and_then(|mut file| {
            io::copy(&mut content, &mut file)?;
            file.set_times(FileTimes::new().set_accessed(date).set_modified(date))
        })
        .with_context(|| format!("writing {}", path.display()))
}

/// The arguments of xorriso. The commands for the files go to its standard input, which has no
/// limit of length.
///
/// `boot_code` is the path of a file for the first sector, if the stock image has no code there.
fn arguments(
    source: &IsoImage,
    dates: &VolumeDates,
    records: BootRecords,
    image: &str,
    boot_code: Option<&str>,
) -> Vec<String> {
    let mut args: Vec<String> = Vec::new();
    let mut command = |words: &[&str]| args.extend(words.iter().map(|word| (*word).to_owned()));
    command(&["-no_rc"]);
    command(&["-abort_on", "FAILURE"]);
    command(&["-return_with", "FAILURE", "32"]);
    command(&["-report_about", "WARNING"]);
    command(&["-iso_rr_pattern", "off", "-disk_pattern", "off"]);
    // The build syncs the image at its end, so xorriso need not. By default it would also check for
    // its end only once a second.
    command(&["-stdio_sync", "off", "-pacifier", "interval=0.1"]);
    command(&["-dev", &format!("stdio:{image}")]);
    let treatment = match records {
        BootRecords::Rewrite => "replay",
        BootRecords::Keep => "keep",
    };
    command(&["-boot_image", "any", treatment]);
    if let Some(boot_code) = boot_code {
        // The partition table makes firmware take the USB drive for a disk. It covers the whole
        // image.
        let system_area = format!("system_area={boot_code}");
        command(&["-boot_image", "isolinux", &system_area]);
        command(&["-boot_image", "isolinux", "partition_table=on"]);
    }

    command(&["-joliet", if source.volume().joliet { "on" } else { "off" }]);
    command(&["-volume_date", "uuid", &dates.volume]);
    command(&["-options_from_file", "-", "-commit", "-end"]);
    args
}

/// The commands that change the image, one a line. xorriso searches the whole directory for each
/// path that a command names, so one `-find` sets owner and the most common mode of all added files
/// (`-pending_data`).
fn command_script(plan: &BuildPlan, directories: &[String], stage: &str) -> String {
    let mut lines = String::new();
    let mut command = |words: &[&str]| {
        let words: Vec<String> = words.iter().map(|word| quoted(word)).collect();
        lines.push_str(&(words.join(" ") + "\n"));
    };
    for moved in &plan.moved {
        command(&["-mv", &moved.from, &moved.to, "--"]);
    }

    for directory in directories {
        command(&["-mkdir", directory, "--"]);
        for (verb, value) in [("-chmod", "0755"), ("-chown", "0"), ("-chgrp", "0")] {
            command(&[verb, value, directory, "--"]);
        }
    }

    for (index, added) in plan.added.iter().enumerate() {
        command(&["-map", &format!("{stage}/{index}"), &added.path]);
    }
    for (verb, value) in [("chown", "0"), ("chgrp", "0"), ("chmod", "0644")] {
        command(&[
            "-find",
            "/",
            "-type",
            "f",
            "-pending_data",
            "-exec",
            verb,
            value,
            "--",
        ]);
    }

    for added in plan.added.iter().filter(|added| added.mode != 0o644) {
        command(&["-chmod", &format!("{:04o}", added.mode), &added.path, "--"]);
    }
    lines
}

/// `word` in single quotes for xorriso. Only a single quote itself needs another form.
fn quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', r#"'"'"'"#))
}

/// Applies `plan` to the image at `image`. [`stage_files`] has put the added files into the
/// directory `stage`.
pub(crate) fn apply_plan(
    runner: &dyn Runner,
    plan: &BuildPlan,
    source: &IsoImage,
    dates: &VolumeDates,
    records: BootRecords,
    image: &Path,
    stage: &Path,
) -> Result<()> {
    let boot_code = match UsbBoot::of(source)?.code_to_add() {
        Some(code) => {
            let path = stage.join(BOOT_CODE_FILE);
            write_staged_file(&path, code, dates)?;
            Some(plain_text(&path)?)
        }
        None => None,
    };

    let args = arguments(
        source,
        dates,
        records,
        &plain_text(image)?,
        boot_code.as_deref(),
    );
    let script = command_script(plan, &plan.new_directories(source), &plain_text(stage)?);
    let call = Command::new("xorriso")
        .args(args)
        .stdin(script)
        .env("SOURCE_DATE_EPOCH", dates.epoch.to_string())
        .env("TZ", "UTC")
        .timeout(XORRISO_TIMEOUT);
    let adding = "adding the files to the image";
    let output = runner.output(&call).context(adding)?;
    if output.code == 0 {
        return Ok(());
    }

    // Report only the error lines, which would be hard to find in the whole output.
    let is_error = |line: &&str| {
        ["FAILURE", "FATAL", "ABORT", "SORRY"]
            .iter()
            .any(|severity| line.contains(severity))
    };
    let errors: Vec<&str> = output.stderr.lines().filter(is_error).collect();
    let reason = if errors.is_empty() {
        output.stderr_summary()
    } else {
        errors.join("; ")
    };
    Err(anyhow!("xorriso ended with exit code {}: {reason}", output.code).context(adding))
}

/// `path` as text that can stand in a line of xorriso's commands.
fn plain_text(path: &Path) -> Result<String> {
    match path.to_str() {
        Some(text) if !text.contains(char::is_control) => Ok(text.to_owned()),
        _ => Err(ErrorClass::BadInput.error(format!(
            "the path {} is no plain UTF-8 text; choose another --out",
            path.display()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_read_as_utc_and_nonsense_is_none() {
        let table = [
            ("1970010100000000", Some(0)),
            ("2014031000000000", Some(1_394_409_600)),
            ("2016022923595999", Some(1_456_790_399)),
            ("2000030100000000", Some(951_868_800)),
            ("0000000000000000", None),
            ("2014131000000000", None),
            ("1969123123595900", None),
            ("2106010100000000", None),
            ("20140310", None),
        ];
        for (text, wanted) in table {
            assert_eq!(parse_volume_date(text), wanted, "{text}");
        }
    }

    #[test]
    fn every_file_has_a_line_of_its_own_whatever_its_name() {
        let mut plan = BuildPlan::default();
        plan.add("/it's here/a \"b\"", 0o644, Vec::new());
        plan.add("/b", 0o600, Vec::new());
        let lines = command_script(&plan, &["/it's here".into()], "/tmp/a b");
        let lines: Vec<&str> = lines.lines().collect();
        assert_eq!(lines[0], r#"'-mkdir' '/it'"'"'s here' '--'"#);
        assert_eq!(
            lines[4..6],
            [
                r#"'-map' '/tmp/a b/0' '/it'"'"'s here/a "b"'"#,
                "'-map' '/tmp/a b/1' '/b'",
            ]
        );
        assert_eq!(lines[9..], ["'-chmod' '0600' '/b' '--'"]);
    }
}
