//! Recognises the operating system in a file system by the names in its root directory.

use std::io;

use crate::facts::signatures::FileSystemReader;

/// How much of a file that names a release is read, in bytes.
const MAX_RELEASE_FILE_SIZE: u64 = 4096;

/// The longest name that is shown.
const MAX_NAME_LEN: usize = 40;

/// Names the Linux whose root or boot file system this is. `top_level` lists its root directory.
pub(crate) fn detect_linux(
    file_system: &mut impl FileSystemReader,
    top_level: &[String],
) -> io::Result<Option<String>> {
    let has = |wanted: &str| top_level.iter().any(|name| name == wanted);
    if has("etc") && (has("bin") || has("sbin") || has("usr")) {
        return read_release(file_system).map(Some);
    }

    let has_kernel = top_level
        .iter()
        .any(|name| name.starts_with("vmlinuz") || name.starts_with("vmlinux"));
    Ok((has_kernel || has("grub") || has("grub2")).then(|| "Linux".to_owned()))
}

/// Returns "Windows" if `top_level` has its directories.
pub(crate) fn detect_windows(top_level: &[String]) -> Option<String> {
    let has = |wanted: &str| {
        top_level
            .iter()
            .any(|name| name.eq_ignore_ascii_case(wanted))
    };
    let has_system_dir = has("Windows") || has("WINNT");
    let has_user_dir = has("Users") || has("Documents and Settings") || has("Program Files");
    (has_system_dir && has_user_dir).then(|| "Windows".to_owned())
}

/// `Debian 7`, `CentOS release 6.5`, or `Linux` if nothing says more.
fn read_release(file_system: &mut impl FileSystemReader) -> io::Result<String> {
    // Where both exist, the first is a link to the second, and links are not followed.
    for path in ["etc/os-release", "usr/lib/os-release"] {
        if let Some(text) = file_system.read_file(path, MAX_RELEASE_FILE_SIZE)?
            && let Some(name) = parse_os_release(&String::from_utf8_lossy(&text))
        {
            return Ok(name);
        }
    }

    if let Some(text) = file_system.read_file("etc/redhat-release", MAX_RELEASE_FILE_SIZE)? {
        let text = String::from_utf8_lossy(&text).into_owned();
        if let Some(name) = printable_name(text.split(" (").next().unwrap_or_default()) {
            return Ok(name);
        }
    }

    let debian = file_system.read_file("etc/debian_version", MAX_RELEASE_FILE_SIZE)?;
    let version =
        debian.and_then(|text| printable_name(String::from_utf8_lossy(&text).split('.').next()?));
    Ok(version.map_or_else(|| "Linux".to_owned(), |version| format!("Debian {version}")))
}

/// `NAME` and `VERSION_ID`, without the "GNU/Linux" that some names have.
fn parse_os_release(text: &str) -> Option<String> {
    let value = |key: &str| {
        let line = text
            .lines()
            .find_map(|line| line.strip_prefix(key)?.strip_prefix('='))?;
        printable_name(line.trim().trim_matches(['"', '\'']))
    };
    let name = value("NAME")?.replace(" GNU/Linux", "");
    match value("VERSION_ID") {
        Some(version) => Some(format!("{name} {version}")),
        None => Some(name),
    }
}

/// Returns `text` if it is safe to show. Anybody may have written the disk that it comes from.
fn printable_name(text: &str) -> Option<String> {
    let text = text.trim();
    let is_safe = !text.is_empty()
        && text.len() <= MAX_NAME_LEN
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-_./ ".contains(c));
    is_safe.then(|| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn windows_is_known_by_its_directories() {
        for (top, known) in [
            (
                &["Program Files", "Users", "Windows", "pagefile.sys"][..],
                true,
            ),
            (&["Documents and Settings", "WINNT"], true),
            (&["Windows"], false),
            (&["Users", "Photos"], false),
        ] {
            let top: Vec<String> = top.iter().map(|name| (*name).to_owned()).collect();
            assert_eq!(detect_windows(&top).is_some(), known, "{top:?}");
        }
    }

    #[test]
    fn a_release_is_named_by_its_name_and_version() {
        for (text, wanted) in [
            (
                "PRETTY_NAME=\"Debian GNU/Linux 7 (wheezy)\"\nNAME=\"Debian GNU/Linux\"\nVERSION_ID=\"7\"\n",
                Some("Debian 7"),
            ),
            (
                "NAME=\"Ubuntu\"\nVERSION_ID=\"14.04\"\n",
                Some("Ubuntu 14.04"),
            ),
            ("NAME='Arch Linux'\n", Some("Arch Linux")),
            ("NAME=\"\x1b[2J\"\n", None),
            ("", None),
        ] {
            assert_eq!(parse_os_release(text).as_deref(), wanted, "{text:?}");
        }
    }
}
