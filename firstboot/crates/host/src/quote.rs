//! Shell quoting, so that a command suggested in a message can be pasted whatever a file is called.

use std::ffi::OsStr;
use std::fmt::Write;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use super::text::escape_invisible;

/// Characters, besides letters and digits, that have no special meaning to any shell inside a word.
const SAFE_PUNCTUATION: &[u8] = b"_@%+=:,./-";

/// Quotes a path as one argument. A leading dash would make it an option, so `./` is put in front.
pub fn path(path: &Path) -> String {
    if path.as_os_str().as_bytes().starts_with(b"-") {
        argument(Path::new(".").join(path))
    } else {
        argument(path)
    }
}

/// Quotes `text` as one argument, unless it is safe as it is.
pub fn argument(text: impl AsRef<OsStr>) -> String {
    let text = text.as_ref();
    match text.to_str() {
        Some(text) if escape_invisible(text) == text => single_quoted(text),
        _ => ansi_c_quoted(text.as_bytes()),
    }
}

/// Quotes `text` for any POSIX shell, unless it is safe as it is. Control characters stay.
pub(crate) fn single_quoted(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || SAFE_PUNCTUATION.contains(&byte);
    if !text.is_empty() && text.bytes().all(is_plain) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Quotes text with control characters or invalid UTF-8 as `$'...'`, whose escapes bash and zsh
/// know.
fn ansi_c_quoted(bytes: &[u8]) -> String {
    let mut quoted = "$'".to_owned();
    let push_hex = |quoted: &mut String, bytes: &[u8]| {
        for byte in bytes {
            // Writing to a string cannot fail.
            let _ = write!(quoted, "\\x{byte:02x}");
        }
    };

    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            let mut buffer = [0; 4];
            let text = &*c.encode_utf8(&mut buffer);
            match c {
                '\'' | '\\' => quoted.extend(['\\', c]),
                _ if escape_invisible(text) == text => quoted.push(c),
                _ => push_hex(&mut quoted, text.as_bytes()),
            }
        }
        push_hex(&mut quoted, chunk.invalid());
    }
    quoted + "'"
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn plain_names_stay_as_they_are_and_others_are_quoted() {
        for (name, wanted) in [
            ("site.toml", "site.toml"),
            (
                "/srv/iso/proxmox-ve_3.2-5a885216-5.iso",
                "/srv/iso/proxmox-ve_3.2-5a885216-5.iso",
            ),
            ("rack a.toml", "'rack a.toml'"),
            ("it's.toml", r"'it'\''s.toml'"),
            ("~root", "'~root'"),
            ("$(id) `id` *", "'$(id) `id` *'"),
            ("K\u{f6}ln.toml", "'K\u{f6}ln.toml'"),
            ("-rf", "./-rf"),
            ("- a", "'./- a'"),
            ("a\u{1b}[2J", r"$'a\x1b[2J'"),
            ("", "''"),
        ] {
            assert_eq!(path(Path::new(name)), wanted);
        }
    }

    #[test]
    fn the_shell_reads_each_name_back_byte_for_byte() {
        let every_byte: Vec<u8> = (1..=255).collect();
        for name in [
            &every_byte[..],
            b"it's\n\\x41 b",
            b"\xc3\xb6\xff'\\",
            b"#a",
            b"!x",
            b"a=b c",
            b"{a,b}",
        ] {
            let line = format!("printf %s {}", argument(OsStr::from_bytes(name)));
            let output = Command::new("bash").args(["-c", &line]).output().unwrap();
            assert_eq!(output.stdout, name, "{line}");
        }
    }
}
