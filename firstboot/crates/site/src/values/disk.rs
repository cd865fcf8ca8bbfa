//! Validates the values that select disks.

use super::{Validated, accept_if, is_made_of, single_line};

/// A kernel device name, or a pattern for it. Links below `/dev/disk` may name another disk in the
/// installer than later.
pub fn disk_path(text: &str) -> Validated<String> {
    let name = text.strip_prefix("/dev/").unwrap_or_default();
    let is_valid = is_made_of(name, "/*?")
        && !name.starts_with("disk/")
        && !name.split('/').any(str::is_empty);
    accept_if(is_valid, text, disk_advice(name))
}

/// Whether `text` has wildcards.
pub fn is_disk_pattern(text: &str) -> bool {
    text.contains(['*', '?'])
}

/// A disk on which the installer of at least one platform can install. A pattern is checked only
/// once the platform is known.
pub fn installable_disk(text: &str) -> Validated<&str> {
    let name = text.strip_prefix("/dev/").unwrap_or_default();
    if is_installable(name) || is_disk_pattern(name) {
        Ok(text)
    } else {
        Err(disk_advice(name).into())
    }
}

fn is_installable(name: &str) -> bool {
    installer_accepts(name) || auto_installer_accepts(name)
}

/// Whether the installer of Proxmox VE 3.2 can name this disk's partitions (docs/dev/facts.md 3.4).
/// `/dev/i2o` is left out, because the kernel has no driver for it.
pub fn installer_accepts(name: &str) -> bool {
    match name.split_once('/') {
        None => {
            matches!(name.as_bytes(), [b'h' | b'x' | b's' | b'e' | b'v', b'd', letter] if letter.is_ascii_lowercase())
        }
        Some(("cciss" | "ida" | "rd", unit)) => unit
            .strip_prefix('c')
            .and_then(|rest| rest.split_once('d'))
            .is_some_and(|(controller, disk)| is_number(controller) && is_number(disk)),
        Some(("ataraid", unit)) => unit.strip_prefix('d').is_some_and(is_number),
        Some(_) => false,
    }
}

/// As [`installer_accepts`], for Proxmox VE 9 (docs/dev/facts-pve-9.md 3.4).
pub fn auto_installer_accepts(name: &str) -> bool {
    if let Some(numbers) = name.strip_prefix("nvme") {
        return numbers
            .split_once('n')
            .is_some_and(|(controller, namespace)| is_number(controller) && is_number(namespace));
    }
    match name.as_bytes() {
        [b's', b'd', b'a'..=b'h', b'a'..=b'z']
        | [b's', b'd', b'i', b'a'..=b'v']
        | [b'x', b'v', b'd', b'a'..=b'z'] => true,
        _ => installer_accepts(name),
    }
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_digit())
}

/// What is wanted instead of a name that the installer cannot use.
fn disk_advice(name: &str) -> &'static str {
    let stem = name.trim_end_matches(|c: char| c.is_ascii_digit());
    if stem.len() < name.len()
        && (is_installable(stem) || stem.strip_suffix('p').is_some_and(is_installable))
    {
        "a whole disk, such as /dev/sda: this is a partition, and the installer makes its own"
    } else {
        "a whole disk as the kernel names it, such as /dev/sda, /dev/vda, /dev/nvme0n1 or /dev/cciss/c0d0: Proxmox's installer takes no other"
    }
}

/// A disk's serial number, which is compared literally and so must not be a pattern.
pub fn literal_serial(text: &str) -> Validated<&str> {
    let wanted =
        "the whole serial number, as `cias facts` shows it: only model and path know * and ?";
    if is_disk_pattern(text) {
        Err(wanted.into())
    } else {
        Ok(text)
    }
}

/// An item of `disks.match` or `disks.zfs_match`.
pub(crate) fn disk_selector(text: &str) -> Validated<String> {
    let wanted = "a model with * and ? as wildcards, serial=NUMBER, type=ssd or type=hdd";
    if let Some(number) = text.strip_prefix("serial=") {
        literal_serial(number)?;
    }
    let has_known_type = matches!(text.strip_prefix("type="), None | Some("ssd" | "hdd"));
    accept_if(has_known_type && single_line(text).is_ok(), text, wanted)
}

/// A WWN without its prefix: `0x` or, for `NVMe`, `eui.`, and that of a link in `/dev/disk/by-id`.
pub fn wwn_digits(name: &str) -> &str {
    let prefixes = ["wwn-0x", "wwn-", "0x", "nvme-eui.", "eui."];
    let digits = prefixes.iter().find_map(|prefix| name.strip_prefix(prefix));
    digits.unwrap_or(name)
}

/// A WWN as udev and `/dev/disk/by-id` write it. Firmware that has none reports zeros.
pub fn world_wide_name(text: &str) -> Validated<String> {
    let digits = wwn_digits(text);
    let is_valid = (8..=32).contains(&digits.len())
        && digits.chars().all(|c| c.is_ascii_hexdigit())
        && digits.chars().any(|c| c != '0');
    accept_if(
        is_valid,
        text,
        "a world wide name such as 0x5000c500a1b2c3d4, not of zeroes",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_one_that_the_target_can_have() {
        for (text, wanted) in [
            ("/dev/sda", ""),
            ("/dev/vdb", ""),
            ("/dev/cciss/c0d0", ""),
            ("/dev/sda1", "a whole disk"),
            ("/dev/cciss/c0d0p2", "a whole disk"),
            ("/dev/nvme0n1", ""),
            ("/dev/nvme0n1p1", "this is a partition"),
            ("/dev/nvme0c0n1", "takes no other"),
            ("/dev/mmcblk0", "takes no other"),
            ("/dev/sdiv", ""),
            ("/dev/sdiw", "takes no other"),
            ("/dev/disk/by-id/x", "takes no other"),
            ("sda", "takes no other"),
            ("", "takes no other"),
        ] {
            let found = installable_disk(text).err().unwrap_or_default();
            assert!(
                found.contains(wanted) && found.is_empty() == wanted.is_empty(),
                "{text}: {found}"
            );
        }
    }

    #[test]
    fn a_world_wide_name_is_written_as_udev_or_by_id_does_and_is_not_zero() {
        for (text, is_valid) in [
            ("0x5000c500a1b2c3d4", true),
            ("5000C500A1B2C3D4", true),
            ("wwn-0x600508b1001c00010000000000000001", true),
            ("eui.002538b581b0c5e1", true),
            ("0x0000000000000000", false),
            ("0x5000", false),
            ("ata-WDC_WD10", false),
            ("", false),
        ] {
            assert_eq!(world_wide_name(text).is_ok(), is_valid, "{text}");
        }
    }
}
