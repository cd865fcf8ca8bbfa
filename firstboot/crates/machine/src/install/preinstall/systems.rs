//! Which operating system a file system holds, by what lies in its top folder.

use std::io::{self, Read, Seek};

use crate::facts::signatures::ext::Ext;

/// How much of a file that names a release is read, in bytes.
const LARGEST: u64 = 4096;

/// The longest name that is shown.
const LONGEST: usize = 40;

/// Names the system whose root or boot file system this is; `top` is what lies in its top folder.
pub fn linux<D: Read + Seek>(found: &mut Ext<D>, top: &[String]) -> io::Result<Option<String>> {
    let has = |wanted: &str| top.iter().any(|name| name == wanted);
    if has("etc") && (has("bin") || has("sbin") || has("usr")) {
        return release(found).map(Some);
    }
    let kernel = top
        .iter()
        .any(|name| name.starts_with("vmlinuz") || name.starts_with("vmlinux"));
    Ok((kernel || has("grub") || has("grub2")).then(|| "Linux".to_owned()))
}

/// Windows, if its folders lie among the names at the top.
pub fn windows(top: &[String]) -> Option<String> {
    let has = |wanted: &str| top.iter().any(|name| name.eq_ignore_ascii_case(wanted));
    let own = has("Windows") || has("WINNT");
    let of_people = has("Users") || has("Documents and Settings") || has("Program Files");
    (own && of_people).then(|| "Windows".to_owned())
}

/// `Debian 7`, `CentOS release 6.5`, or `Linux` if nothing says more.
fn release<D: Read + Seek>(found: &mut Ext<D>) -> io::Result<String> {
    // Where both exist, the first is a link to the second, and links are not followed.
    for path in ["etc/os-release", "usr/lib/os-release"] {
        if let Some(text) = found.file(path, LARGEST)?
            && let Some(name) = of_os_release(&String::from_utf8_lossy(&text))
        {
            return Ok(name);
        }
    }
    if let Some(text) = found.file("etc/redhat-release", LARGEST)? {
        let text = String::from_utf8_lossy(&text).into_owned();
        if let Some(name) = plain(text.split(" (").next().unwrap_or_default()) {
            return Ok(name);
        }
    }
    let debian = found.file("etc/debian_version", LARGEST)?;
    let version = debian.and_then(|text| plain(String::from_utf8_lossy(&text).split('.').next()?));
    Ok(version.map_or_else(|| "Linux".to_owned(), |version| format!("Debian {version}")))
}

/// `NAME` and `VERSION_ID`, without the kernel's name that some put into the first.
fn of_os_release(text: &str) -> Option<String> {
    let value = |key: &str| {
        let line = text
            .lines()
            .find_map(|line| line.strip_prefix(key)?.strip_prefix('='))?;
        plain(line.trim().trim_matches(['"', '\'']))
    };
    let name = value("NAME")?.replace(" GNU/Linux", "");
    Some(value("VERSION_ID").map_or_else(|| name.clone(), |version| format!("{name} {version}")))
}

/// A short text that can be shown as it is: it comes from a disk that anybody may have written.
fn plain(text: &str) -> Option<String> {
    let text = text.trim();
    let fit = !text.is_empty()
        && text.len() <= LONGEST
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-_./ ".contains(c));
    fit.then(|| text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn windows_is_known_by_its_folders() {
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
            assert_eq!(windows(&top).is_some(), known, "{top:?}");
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
            assert_eq!(of_os_release(text).as_deref(), wanted, "{text:?}");
        }
    }
}
