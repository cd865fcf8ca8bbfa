//! Validates SSH keys: OpenSSH 6.0 must be able to read them, they must be strong enough, and each
//! private key must match its public half.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::Secrets;
use super::findings::Findings;
use super::values::{Judged, accept_if};
use cias_host::ssh_keys::{KINDS, Key};

/// The object identifier of the curve P-256 (1.2.840.10045.3.1.7) in DER.
const P256: &[u8] = &[0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07];

const GOOD: [&str; 2] = ["ecdsa-sha2-nistp256", "ssh-rsa"];

/// 3072 bits.
const MODULUS: usize = 384;

/// Accepts a strong public key of a type that OpenSSH 6.0 knows (docs/facts.md 11), and trims it.
pub fn public(text: &str) -> Judged<String> {
    let key = text.trim();
    let words: Vec<&str> = key.split_whitespace().collect();
    if key.contains(['\r', '\n']) && count(&words) > 0 {
        alone(key)?;
        return Err("the key on one line: a line end stands in the middle of it".into());
    }

    let is_whole = || {
        read(key)
            .and_then(|key| key.parts())
            .is_some_and(|parts| parts.len() >= 3)
    };
    if words.first().is_some_and(|kind| GOOD.contains(kind)) && !is_whole() {
        return Err(
            "the whole key, as it stands in its .pub file: a part of this one is missing".into(),
        );
    }

    let is_valid = !key.chars().any(char::is_control) && number_of(key).is_some();
    accept_if(
        is_valid,
        key,
        "an `ecdsa-sha2-nistp256` or `ssh-rsa` (3072 bits or more) public key: OpenSSH 6.0 on the target knows no ed25519",
    )
}

/// Refuses several keys in one string: sshd would take all but the first for a comment.
pub fn alone(text: &str) -> Judged<&str> {
    match count(&text.split_whitespace().collect::<Vec<_>>()) {
        0 | 1 => Ok(text),
        count => Err(format!(
            "one key in each string, as in [\"KEY\", \"KEY\"]: {count} stand in this one"
        )),
    }
}

/// Counts the keys. A key type that no key material follows is part of a comment.
fn count(words: &[&str]) -> usize {
    words
        .windows(2)
        .filter(|pair| KINDS.contains(&pair[0]) && pair[1].starts_with("AAAA"))
        .count()
}

/// Accepts a private key without a passphrase, in the PEM form that OpenSSH 6.0 reads.
pub fn private(text: &str) -> Judged<String> {
    let is_valid = match der(text) {
        Some(("EC", der)) => holds(&der, P256),
        Some((_, der)) => der.len() > 2 * MODULUS,
        None => false,
    };
    accept_if(
        is_valid,
        text,
        "an ECDSA P-256 or RSA (3072 bits or more) private key in PEM form (BEGIN EC PRIVATE KEY), as `cias-builder init` makes it",
    )
}

/// The text that replaces the join key on a node that has joined.
pub const FORGOTTEN: &str = "removed from this node, which has joined";

/// Accepts a join key: a private key, or [`FORGOTTEN`].
pub fn private_or_forgotten(text: &str) -> Judged<String> {
    if text == FORGOTTEN {
        Ok(text.to_owned())
    } else {
        private(text)
    }
}

/// Reports each public key that does not match its private key.
pub(super) fn judge_pairs(secrets: &Secrets, findings: &Findings) {
    let pairs = [
        ("join_key", &secrets.join_key, &secrets.join_key_public),
        (
            "enrol_host_key",
            &secrets.enrol_host_key,
            &secrets.enrol_host_key_public,
        ),
    ];

    for (name, private, public) in pairs {
        let path = format!("site.secrets.{name}_public");
        if *private == FORGOTTEN {
            continue;
        }

        let is_pair = der(private)
            .zip(number_of(public))
            .is_some_and(|((_, der), number)| holds(&der, &number));
        if !is_pair && !findings.is_bad(&format!("site.secrets.{name}")) && !findings.is_bad(&path)
        {
            findings.note(
                &path,
                "the public half of another key",
                format!("that of {name}: run `ssh-keygen -y`"),
            );
        }
    }
}

/// Parses a key that has no options in front of it.
fn read(text: &str) -> Option<Key<'_>> {
    Key::read(text).filter(|key| key.before.is_empty())
}

/// The modulus or curve point of an acceptable key, which its private half contains too.
fn number_of(text: &str) -> Option<Vec<u8>> {
    let key = read(text).filter(|key| GOOD.contains(&key.kind))?;
    key.number()
        .filter(|number| key.kind != "ssh-rsa" || number.len() >= MODULUS)
}

/// The key type and DER content of a PEM file.
fn der(text: &str) -> Option<(&'static str, Vec<u8>)> {
    ["EC", "RSA"].into_iter().find_map(|kind| {
        let body = text
            .trim()
            .strip_prefix(&format!("-----BEGIN {kind} PRIVATE KEY-----"))?;
        let body = body.strip_suffix(&format!("-----END {kind} PRIVATE KEY-----"))?;
        // An encrypted key has headers here, which are not base64.
        let body: String = body.split_ascii_whitespace().collect();
        Some((kind, STANDARD.decode(body).ok()?))
    })
}

fn holds(haystack: &[u8], needle: &[u8]) -> bool {
    haystack
        .windows(needle.len())
        .any(|window| window == needle)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_spoiled_a_public_key_is_named() {
        let site = crate::testing::example_site();
        let key = site.secrets.join_key_public;
        let (kind, material) = key.split_once(' ').unwrap();
        let middle = material.len() / 2;
        for (text, wanted) in [
            (format!("{key} anna\n{key} bob\n"), "one key in each string"),
            (
                format!("{kind} {}\n{}", &material[..middle], &material[middle..]),
                "on one line",
            ),
            (
                format!("{kind} {}", &material[..middle]),
                "a part of this one is missing",
            ),
            (
                format!("{kind} {}", &material[..middle / 4 * 4]),
                "a part of this one is missing",
            ),
            (kind.to_owned(), "a part of this one is missing"),
            (
                "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAA".to_owned(),
                "no ed25519",
            ),
            (String::new(), "no ed25519"),
        ] {
            let found = public(&text).unwrap_err();
            assert!(found.contains(wanted), "{text}: {found}");
        }
        for text in [format!("{key}\n"), format!(" {key} "), format!("{key}\r\n")] {
            assert_eq!(public(&text).as_ref(), Ok(&key), "{text:?}");
        }
        assert!(alone(&format!("{key} anna {key} bob")).is_err());
        let commented = format!("{key} Anna's ssh-rsa replacement");
        assert_eq!(
            (public(&commented).as_ref(), alone(&commented)),
            (Ok(&commented), Ok(commented.as_str()))
        );
    }
}
