//! Kernel arguments that `build --kernel-arg` gives our boot labels.

use crate::bootmenu::AUTO_WORD;
use anyhow::Result;
use cias_firstboot::host::outcome::Class;

/// Longest kernel line: Linux 2.6.32 keeps 2048 bytes with the zero at the end and drops the rest (`COMMAND_LINE_SIZE`,
/// arch/x86/include/asm/setup.h).
const LONGEST: usize = 2047;

/// Names before the `=` that would keep the installation from starting or from running unattended, and why.
const HARMFUL: [(&str, &str); 7] = [
    ("root", "the installer would look for its own files there"),
    (
        "lvm2root",
        "the installer would look for its own files there",
    ),
    ("initrd", "the boot menu names it already"),
    ("init", "another program than the installer would start"),
    ("rdinit", "another program than the installer would start"),
    ("proxdebug", "the installer would wait for a person"),
    ("BOOT_IMAGE", "the boot loader sets it"),
];

/// One argument as it was typed; the error says what is wrong with it.
pub fn parse(text: &str) -> Result<String, String> {
    let name = text.split('=').next().unwrap_or_default();
    let refuse = |why: &str| {
        Err(format!(
            "{why}, wanted one argument of the kernel, such as console=ttyS1"
        ))
    };
    if name.is_empty() {
        return refuse("found no name");
    }
    if text.contains(' ') {
        return refuse("found a blank, so give each argument an option of its own");
    }
    // The kernel would take all up to the next quote, our own words too, for one argument.
    if let Some(found) = text.chars().find(|c| !c.is_ascii_graphic() || *c == '"') {
        return refuse(&format!("found the character {found:?}"));
    }
    if text.chars().all(|c| c == '-') {
        return refuse("found dashes, behind which the kernel reads no more");
    }
    if name.starts_with("cias.") {
        return Err("found a word of the installer's own, wanted another: the boot labels and `install` in the site file set \
                    those"
            .into());
    }
    match HARMFUL.iter().find(|(harmful, _)| *harmful == name) {
        Some((_, why)) => refuse(&format!("found {name}, with which {why}")),
        None => Ok(text.to_owned()),
    }
}

/// Refuses a kernel line of which the kernel would drop the end.
pub fn fits(kernel: &str, words: &str) -> Result<()> {
    // What isolinux and GRUB put in front.
    let length = format!("BOOT_IMAGE={kernel} {words}").len();
    if length <= LONGEST {
        return Ok(());
    }
    Err(Class::BadInput.error(format!(
        "the kernel line has {length} characters with all arguments, wanted at most {LONGEST}, or the kernel drops the end \
         and with it {AUTO_WORD}; give fewer with --kernel-arg"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_would_stop_an_unattended_installation_is_refused_with_the_reason() {
        for good in [
            "console=ttyS1,115200n8",
            "nomodeset",
            "x=a=b",
            "pci=noacpi",
            "roots=1",
            "ext4",
        ] {
            assert_eq!(parse(good).as_deref(), Ok(good));
        }
        for (bad, wanted) in [
            ("", "found no name"),
            ("=1", "found no name"),
            ("a b", "a blank"),
            ("a\nlabel x", "a blank"),
            ("a\nb", "'\\n'"),
            ("a=\"b", "'\"'"),
            ("gr\u{f6}\u{df}e=1", "'\u{f6}'"),
            ("--", "dashes"),
            ("root=/dev/sda1", "look for its own files"),
            ("init=/bin/sh", "another program"),
            ("proxdebug", "wait for a person"),
            ("cias.reinstall", "the installer's own"),
            ("cias.countdown=0", "the installer's own"),
        ] {
            let error = parse(bad).unwrap_err();
            assert!(
                error.contains(wanted) && error.contains("wanted"),
                "{bad:?}: {error}"
            );
        }
    }

    #[test]
    fn a_line_is_as_long_as_the_kernel_keeps() {
        let room = LONGEST - "BOOT_IMAGE=linux26 ".len();
        assert!(fits("linux26", &"a".repeat(room)).is_ok());
        let error = fits("linux26", &"a".repeat(room + 1))
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("has 2048 characters") && error.contains("--kernel-arg"),
            "{error}"
        );
    }
}
