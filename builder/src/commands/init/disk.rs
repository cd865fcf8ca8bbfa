//! The file system of a new site, and the rule by which each server chooses its system disk.

use anyhow::Result;
use cias_site::{ProxmoxVersion, SystemFilesystem, values};

use super::questions::{InitQuestion, Prompter, parse_yes_no};
use super::template::set_in_section;

/// The default rule. It lets a server with an SSD and larger data disks install. Like every rule
/// but `serial` and `wwn`, it takes a disk with data and no operating system only with consent.
pub(crate) const DEFAULT_RULE: &str = "smallest";

pub(crate) const DISK_QUESTION: InitQuestion = InitQuestion {
    option: "--system-disk",
    prompt: "\
Each server erases one disk for its system; an operating system on that disk is lost.
Which disk? smallest, largest, first, only (stop if there are several), /dev/sdX,
model=PATTERN, serial=NUMBER or wwn=NAME",
    default: Some(DEFAULT_RULE),
};

pub(crate) const ERASE_DATA_QUESTION: InitQuestion = InitQuestion {
    option: "--erase-data",
    prompt: "\
Used computers often hold data, or a system that is encrypted or not recognized. With no, such
a disk is left alone, and a server that has no other stops. Data disks of CIAS are always kept.
Erase the chosen disk whatever it holds? yes or no",
    default: Some("no"),
};

const VALID_RULES: &str = "smallest, largest, first, only, a path such as /dev/sda, model=PATTERN, \
                      serial=NUMBER or wwn=NAME";

pub(crate) const FILESYSTEM_QUESTION: InitQuestion = InitQuestion {
    option: "--filesystem",
    prompt: "\
The system can be installed in three ways.
  ext4        on one disk, or on a volume of a RAID controller
  zfs         on one disk, with checksums and compression; takes a tenth of the memory
  zfs-mirror  likewise on two disks of the same size, either of which may fail
Which file system?",
    default: Some("ext4"),
};

const MIRROR_QUESTION: InitQuestion = InitQuestion {
    option: "--system-disk",
    prompt: "\
Each server erases two disks for its system; an operating system on them is lost.
Which two? smallest, largest, first, only (stop if there are more), /dev/sdX,/dev/sdY,
model=PATTERN, serial=NUMBER,NUMBER or wwn=NAME,NAME",
    default: Some(DEFAULT_RULE),
};

/// Parses an answer or the value of `--filesystem`. The error says what is wanted.
pub(crate) fn parse_filesystem(
    text: &str,
    version: ProxmoxVersion,
) -> Result<SystemFilesystem, String> {
    match SystemFilesystem::parse(text)? {
        SystemFilesystem::Ext3 => Err("ext4 (ext3 can lose what was synced)".to_owned()),
        filesystem if filesystem.is_zfs() && version != ProxmoxVersion::Pve9 => {
            Err("ext4 (Proxmox VE 3.2 has no ZFS)".to_owned())
        }
        filesystem => Ok(filesystem),
    }
}

/// A rule for the system disk.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SystemDiskRule {
    /// The server must have exactly one suitable disk, or two for a mirror.
    Only,
    /// A key of `[install.disk]`, and its value.
    Filter(&'static str, String),
    /// Such a key, and its value for each disk of a mirror.
    Pair(&'static str, String, String),
}

impl SystemDiskRule {
    /// The rule that is `given` or chosen for a system on `filesystem`.
    pub(crate) fn resolve(
        questions: &Prompter,
        given: Option<&str>,
        filesystem: SystemFilesystem,
    ) -> Result<Self> {
        if filesystem.is_mirror() {
            questions.answer(&MIRROR_QUESTION, given, Self::parse_for_mirror)
        } else {
            questions.answer(&DISK_QUESTION, given, Self::parse)
        }
    }

    /// Parses an answer or the value of `--system-disk`. The error says what is wanted.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        Self::parse_or(text, VALID_RULES)
    }

    /// `valid_rules` is the error for a text that is no kind of rule.
    fn parse_or(text: &str, valid_rules: &str) -> Result<Self, String> {
        let (key, value) = match text.split_once('=') {
            None if text == "only" => return Ok(Self::Only),
            None if ["smallest", "largest", "first"].contains(&text) => ("pick", text.to_owned()),
            None if text.starts_with('/') => {
                values::installable_disk(text)?;
                ("path", values::disk_path(text)?)
            }
            Some(("model", pattern)) => ("model", values::single_line(pattern)?),
            Some(("id_serial", pattern)) => ("id_serial", values::single_line(pattern)?),
            Some(("serial", number)) => {
                values::literal_serial(number)?;
                ("serial", values::single_line(number)?)
            }
            Some(("wwn", name)) => ("wwn", values::world_wide_name(name)?),
            _ => return Err(valid_rules.to_owned()),
        };
        Ok(Self::Filter(key, value))
    }

    /// As [`Self::parse`], for a rule that must leave two disks.
    pub(crate) fn parse_for_mirror(text: &str) -> Result<Self, String> {
        let wanted = || "two different disks, such as /dev/sda,/dev/sdb or serial=A1,B2".to_owned();
        let valid_rules = format!("a rule such as smallest or model=PATTERN, or {}", wanted());
        let parse = |text: &str| Self::parse_or(text, &valid_rules);
        let Some((first, second)) = text.split_once(',').filter(|_| !text.starts_with("model="))
        else {
            return match parse(text)? {
                Self::Filter("path" | "serial" | "wwn" | "id_serial", value)
                    if !values::is_disk_pattern(&value) =>
                {
                    Err(wanted())
                }
                rule => Ok(rule),
            };
        };

        let Self::Filter(key @ ("path" | "serial" | "wwn"), first) = parse(first.trim())? else {
            return Err(wanted());
        };
        let prefix = if key == "path" {
            String::new()
        } else {
            format!("{key}=")
        };
        let second = second.trim().trim_start_matches(&prefix);
        match parse(&format!("{prefix}{second}"))? {
            Self::Filter(other_key, second)
                if other_key == key && second != first && !second.contains(',') =>
            {
                Ok(Self::Pair(key, first, second))
            }
            _ => Err(wanted()),
        }
    }

    /// Whether the user consents to erasing data. Nobody is asked if the rule names the disk by its
    /// own number, since that disk is erased anyway.
    pub(crate) fn resolve_consent(
        &self,
        questions: &Prompter,
        given: Option<&str>,
    ) -> Result<bool> {
        if given.is_none()
            && matches!(
                self,
                Self::Filter("serial" | "wwn", _) | Self::Pair("serial" | "wwn", ..)
            )
        {
            return Ok(false);
        }
        questions.answer(&ERASE_DATA_QUESTION, given, parse_yes_no)
    }

    /// Replaces the example in the site file `site` with this rule.
    pub(crate) fn apply_to(&self, site: &str) -> String {
        match self {
            Self::Only => site.to_owned(),
            Self::Filter(key, value) => set_in_section(site, "install.disk", key, value),
            Self::Pair(key, first, second) => {
                let site = set_in_section(site, "install.disk", key, first);
                set_in_section(&site, "install.disk", &format!("second_{key}"), second)
            }
        }
    }
}
