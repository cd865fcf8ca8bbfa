//! Parses public SSH keys, one per line, as in `authorized_keys`, `known_hosts` and `.pub` files.

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use sha2::{Digest, Sha256};

use super::files;
use super::system::Sysroot;

pub const KEY_TYPES: [&str; 8] = [
    "ecdsa-sha2-nistp256",
    "ecdsa-sha2-nistp384",
    "ecdsa-sha2-nistp521",
    "sk-ecdsa-sha2-nistp256@openssh.com",
    "sk-ssh-ed25519@openssh.com",
    "ssh-dss",
    "ssh-ed25519",
    "ssh-rsa",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PublicKeyLine<'t> {
    /// The options in `authorized_keys`, or the hosts in `known_hosts`.
    pub prefix: &'t str,
    /// One of [`KEY_TYPES`].
    pub kind: &'t str,
    /// The key itself, in base64.
    pub material: &'t str,
    pub comment: &'t str,
}

impl<'t> PublicKeyLine<'t> {
    /// Parses a line; `None` if it is blank, commented out, or has no key.
    pub fn parse(line: &'t str) -> Option<Self> {
        let line = line.trim();
        let mut rest = line;
        while !rest.is_empty() && !line.starts_with('#') {
            let (word, after) = first_word(rest);
            if KEY_TYPES.contains(&word) {
                let prefix = line[..line.len() - rest.len()].trim_end();
                let (material, comment) = first_word(after);
                return (!material.is_empty()).then_some(Self {
                    prefix,
                    kind: word,
                    material,
                    comment,
                });
            }
            rest = after;
        }
        None
    }

    /// As `ssh-keygen -l` prints it.
    pub fn fingerprint(&self) -> Option<String> {
        let digest = Sha256::digest(STANDARD.decode(self.material).ok()?);
        Some(format!("SHA256:{}", STANDARD_NO_PAD.encode(digest)))
    }

    /// The length-prefixed fields of the key, starting with its type; `None` if one is truncated.
    pub fn fields(&self) -> Option<Vec<Vec<u8>>> {
        let bytes = STANDARD.decode(self.material).ok()?;
        let mut parts = Vec::new();
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let (length, tail) = rest.split_first_chunk::<4>()?;
            let (part, tail) = tail.split_at_checked(u32::from_be_bytes(*length) as usize)?;
            parts.push(part.to_vec());
            rest = tail;
        }
        Some(parts)
    }

    /// The modulus of an RSA key or the point of an ECDSA key, which its private half contains too.
    /// `None` for other types, and for a key that does not match its stated type.
    pub fn public_number(&self) -> Option<Vec<u8>> {
        let parts = self.fields()?;
        let [kind, second, third] = &parts[..] else {
            return None;
        };
        if kind != self.kind.as_bytes() || second.is_empty() {
            return None;
        }

        if self.kind == "ssh-rsa" {
            return Some(third.strip_prefix(&[0]).unwrap_or(third).to_vec());
        }

        let curve = self.kind.strip_prefix("ecdsa-sha2-")?;
        let length = match curve {
            "nistp256" => 65,
            "nistp384" => 97,
            _ => 133,
        };
        (second == curve.as_bytes() && third.len() == length && third[0] == 4)
            .then(|| third.clone())
    }
}

/// Splits off the first word. Quoted spaces, as in options, belong to the word.
fn first_word(text: &str) -> (&str, &str) {
    let mut is_quoted = false;
    let mut last = ' ';
    let end = text.find(|c: char| {
        is_quoted ^= c == '"' && last != '\\';
        last = c;
        !is_quoted && c.is_ascii_whitespace()
    });
    let (word, rest) = text.split_at(end.unwrap_or(text.len()));
    (word, rest.trim_start())
}

/// Appends the lines of `more` that an `authorized_keys` lacks. The existing text stays as it is,
/// and the blank lines and comments of `more` come along with its keys.
pub fn merge_authorized_keys(text: &str, more: &str) -> String {
    let known: BTreeSet<&str> = text.lines().map(str::trim).collect();
    let is_new = |line: &&str| line.trim().is_empty() || !known.contains(line.trim());
    let additions: Vec<&str> = more.split_inclusive('\n').filter(is_new).collect();

    let mut merged = text.to_owned();
    if additions.iter().any(|line| !line.trim().is_empty()) {
        files::ensure_final_newline(&mut merged);
        merged.extend(additions);
        files::ensure_final_newline(&mut merged);
    }
    merged
}

/// The text of each public host key of the machine at `root`.
pub fn host_key_lines(root: &Sysroot) -> Vec<String> {
    root.list_dir("/etc/ssh")
        .into_iter()
        .filter(|file| file.starts_with("ssh_host_") && file.ends_with("_key.pub"))
        .filter_map(|file| root.read_trimmed(&format!("/etc/ssh/{file}")))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_of_a_line_is_found_behind_options_and_hosts() {
        for (line, wanted) in [
            ("ssh-rsa AAAA", Some(("", "ssh-rsa", "AAAA", ""))),
            (
                " ssh-rsa  AAAA\troot@pve of rack 1\r\n",
                Some(("", "ssh-rsa", "AAAA", "root@pve of rack 1")),
            ),
            (
                "no-pty,from=\"*\" ssh-dss AAAA a",
                Some(("no-pty,from=\"*\"", "ssh-dss", "AAAA", "a")),
            ),
            (
                r#"command="a \"ssh-rsa BBBB\" c" ssh-rsa AAAA"#,
                Some((r#"command="a \"ssh-rsa BBBB\" c""#, "ssh-rsa", "AAAA", "")),
            ),
            (
                "10.254.0.1,m ssh-rsa AAAA",
                Some(("10.254.0.1,m", "ssh-rsa", "AAAA", "")),
            ),
            (
                "@revoked |1|s|h ssh-ed25519 AAAA",
                Some(("@revoked |1|s|h", "ssh-ed25519", "AAAA", "")),
            ),
            (
                "ssh-gateway ssh-rsa AAAA",
                Some(("ssh-gateway", "ssh-rsa", "AAAA", "")),
            ),
            ("", None),
            (" \n", None),
            ("# ssh-rsa AAAA", None),
            (" # ssh-rsa AAAA", None),
            ("ssh-rsa", None),
            ("ssh-rsa2 AAAA", None),
            ("command=\"never closed ssh-rsa AAAA", None),
        ] {
            let found = PublicKeyLine::parse(line)
                .map(|key| (key.prefix, key.kind, key.material, key.comment));
            assert_eq!(found, wanted, "{line:?}");
        }
    }

    #[test]
    fn lines_are_added_once_and_what_a_person_wrote_stays() {
        let theirs = "# A\n\nssh-rsa A a\r\n# A\n\n";
        for (text, more, wanted) in [
            (theirs, "", theirs.to_owned()),
            (theirs, "ssh-rsa A a\n\n# A", theirs.to_owned()),
            (
                theirs,
                "# B\n\nssh-rsa A a\nssh-rsa B b\n# B",
                format!("{theirs}# B\n\nssh-rsa B b\n# B\n"),
            ),
            ("", theirs, theirs.to_owned()),
            (
                "ssh-rsa B b",
                "ssh-rsa A a",
                "ssh-rsa B b\nssh-rsa A a\n".to_owned(),
            ),
            (
                "ssh-rsa A a",
                "from=\"*\" ssh-rsa A a",
                "ssh-rsa A a\nfrom=\"*\" ssh-rsa A a\n".to_owned(),
            ),
        ] {
            let found = merge_authorized_keys(text, more);
            assert_eq!(found, wanted, "{text:?} {more:?}");
            assert_eq!(
                merge_authorized_keys(&found, more),
                found,
                "{text:?} {more:?}: a second time"
            );
        }
    }
}
