//! The nodes' public keys, and the file in which the cluster keeps them. No I/O.
//!
//! A key in that file opens root's shell on every node, so a line from the network is never copied:
//! it is parsed, and a new line is written.

use cias_host::files;
use cias_host::ssh_keys::PublicKeyLine;

/// Where the cluster's nodes find each other's keys.
pub const CLUSTER_AUTHORIZED_KEYS: &str = cias_platform::pmxcfs::AUTHORIZED_KEYS;

/// The key types that OpenSSH 6.0 and Proxmox's `ssh-keygen` generate (docs/dev/facts.md 11).
const KEY_TYPES: [&str; 4] = [
    "ssh-rsa",
    "ecdsa-sha2-nistp256",
    "ecdsa-sha2-nistp384",
    "ecdsa-sha2-nistp521",
];

/// Enough for RSA with 16384 bits.
const MAX_LINE_BYTES: usize = 4096;

/// The 2048 bits of Proxmox's `ssh-keygen`.
const MIN_RSA_MODULUS_BYTES: usize = 256;

/// A public key that was parsed and found complete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublicKey {
    key_type: &'static str,
    blob: String,
}

impl PublicKey {
    /// Parses and validates one line: a type, a key, and maybe a comment, which is dropped. The
    /// error describes what was found instead.
    pub fn parse(line: &str) -> Result<Self, String> {
        let line = line.trim_end_matches('\n');
        if line.len() > MAX_LINE_BYTES {
            return Err(format!("a line of {} bytes", line.len()));
        }
        if line.chars().any(char::is_control) {
            return Err("more than one line, or control characters".to_owned());
        }

        let first_word = line.split(' ').next().unwrap_or_default();
        let key_type = KEY_TYPES
            .into_iter()
            .find(|key_type| *key_type == first_word)
            .ok_or_else(|| {
                format!(
                    "a line that begins with {}",
                    cias_site::describe_value(first_word)
                )
            })?;

        let is_complete = |key: &PublicKeyLine| {
            key.public_number().is_some_and(|number| {
                key_type != "ssh-rsa" || number.len() >= MIN_RSA_MODULUS_BYTES
            })
        };
        let key = PublicKeyLine::parse(line)
            .filter(is_complete)
            .ok_or_else(|| {
                format!("a key that is no whole {key_type} key of at least the usual length")
            })?;
        Ok(Self {
            key_type,
            blob: key.material.to_owned(),
        })
    }

    /// The `authorized_keys` line for the node `name`.
    pub(crate) fn authorized_keys_line(&self, name: &str) -> String {
        format!("{} {} root@{name}", self.key_type, self.blob)
    }

    /// Type and key without a comment, as in `known_hosts`.
    pub fn without_comment(&self) -> String {
        format!("{} {}", self.key_type, self.blob)
    }

    /// A line of the file that has this key but is not the line for the node `name`.
    pub fn conflicting_line<'t>(&self, text: &'t str, name: &str) -> Option<&'t str> {
        text.lines()
            .find(|line| self.is_on_line(line) && *line != self.authorized_keys_line(name))
    }

    /// The text of the file with this key for the node `name`, and without other keys of that node.
    pub fn added_to(&self, text: &str, name: &str) -> String {
        let line = self.authorized_keys_line(name);
        let comment = format!("root@{name}");
        let is_wanted_line = |other: &str| other.trim_end() == line;
        let stays = |other: &&str| {
            let is_superseded = self.is_on_line(other) || has_comment(other, &comment);
            is_wanted_line(other) || !is_superseded
        };

        let kept: Vec<&str> = text.split_inclusive('\n').filter(stays).collect();
        let mut text = kept.concat();
        files::ensure_final_newline(&mut text);
        if !kept.into_iter().any(is_wanted_line) {
            text.extend([&line, "\n"]);
        }
        text
    }

    /// The text of the file without this key.
    pub fn removed_from(&self, text: &str) -> String {
        text.split_inclusive('\n')
            .filter(|line| !self.is_on_line(line))
            .collect()
    }

    /// Is the key on this line, with whatever options and comment?
    fn is_on_line(&self, line: &str) -> bool {
        PublicKeyLine::parse(line).is_some_and(|key| key.material == self.blob)
    }
}

/// Is there a key on the line whose comment ends with that word?
fn has_comment(line: &str, word: &str) -> bool {
    PublicKeyLine::parse(line)
        .is_some_and(|key| key.comment.split_ascii_whitespace().next_back() == Some(word))
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;

    use super::*;

    fn encode(fields: &[&[u8]]) -> String {
        let mut bytes = Vec::new();
        for field in fields {
            bytes.extend(u32::try_from(field.len()).unwrap().to_be_bytes());
            bytes.extend(*field);
        }
        STANDARD.encode(bytes)
    }

    fn rsa(byte: u8, length: usize) -> String {
        encode(&[b"ssh-rsa", &[1, 0, 1], &vec![byte; length]])
    }

    #[test]
    fn only_one_whole_key_of_a_known_kind_without_options_passes() {
        let good = rsa(0x81, 256);
        let point = [&[4][..], &[7; 64]].concat();
        let ecdsa = encode(&[b"ecdsa-sha2-nistp256", b"nistp256", &point]);
        let cut = &good[..good.len() - 8];
        let more = STANDARD.encode([&STANDARD.decode(&good).unwrap()[..], b"x"].concat());
        for (line, passes) in [
            (format!("ssh-rsa {good}"), true),
            (format!("ssh-rsa {good} root@pve\n"), true),
            (
                format!("ecdsa-sha2-nistp256 {ecdsa} a comment of words"),
                true,
            ),
            (format!("ecdsa-sha2-nistp384 {ecdsa}"), false),
            (format!("ssh-rsa {ecdsa}"), false),
            (format!("ssh-dss {good}"), false),
            (format!("ssh-ed25519 {good}"), false),
            (format!("command=\"sh\" ssh-rsa {good}"), false),
            (format!("from=\"*\",ssh-rsa ssh-rsa {good}"), false),
            (format!(" ssh-rsa {good}"), false),
            (format!("ssh-rsa {good}\nssh-rsa {good}"), false),
            (format!("ssh-rsa {good}\r"), false),
            (format!("ssh-rsa {good}\0"), false),
            (format!("ssh-rsa {cut}"), false),
            (format!("ssh-rsa {more}"), false),
            (format!("ssh-rsa {}", rsa(0x81, 128)), false),
            (
                format!("ssh-rsa {good} {}", "x".repeat(MAX_LINE_BYTES)),
                false,
            ),
            ("ssh-rsa".to_owned(), false),
            (String::new(), false),
        ] {
            assert_eq!(
                PublicKey::parse(&line).is_ok(),
                passes,
                "{line:?} {:?}",
                PublicKey::parse(&line)
            );
        }
    }

    #[test]
    fn a_node_has_one_key_and_all_other_lines_stay() {
        let old = rsa(0x81, 256);
        let new = rsa(0x82, 256);
        let key = PublicKey::parse(&format!("ssh-rsa {new} whatever")).unwrap();
        let kept = format!(
            "# of admins\r\nssh-rsa {} root@pve-a-1-10\n\nfrom=\"10.0.0.1\" ssh-rsa AAAA admin\n",
            rsa(0x83, 256)
        );
        let text = format!("{kept}ssh-rsa {old} root@pve-a-1-1\nssh-rsa {new} root@proxmox\n");
        let added = key.added_to(&text, "pve-a-1-1");
        assert_eq!(added, format!("{kept}ssh-rsa {new} root@pve-a-1-1\n"));
        assert_eq!(key.added_to(&added, "pve-a-1-1"), added, "it is there once");
        assert_eq!(
            key.conflicting_line(&text, "pve-a-1-1")
                .unwrap()
                .split(' ')
                .next_back(),
            Some("root@proxmox")
        );
        assert_eq!(key.conflicting_line(&added, "pve-a-1-1"), None);
        assert!(key.conflicting_line(&added, "pve-a-1-2").is_some());
        assert_eq!(key.removed_from(&added), kept);
        assert_eq!(key.removed_from(&kept), kept);
        assert_eq!(key.added_to("", "a"), format!("ssh-rsa {new} root@a\n"));
        assert_eq!(
            key.added_to("ssh-rsa AAAA x", "a"),
            format!("ssh-rsa AAAA x\nssh-rsa {new} root@a\n")
        );
    }
}
