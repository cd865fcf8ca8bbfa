//! Validates SSH keys: the nodes must be able to read them, they must be strong enough, and each
//! private key must match its public half.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cias_host::ssh_keys::{KEY_TYPES, PublicKeyLine};

use super::SiteSecrets;
use super::findings::Findings;
use super::values::{Validated, accept_if};

/// The object identifier of the curve P-256 (1.2.840.10045.3.1.7) in DER.
const P256_OID: &[u8] = &[0x06, 0x08, 0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07];

/// 3072 bits.
const MIN_RSA_MODULUS_BYTES: usize = 384;

/// Which ECDSA and RSA keys are accepted for one purpose.
struct KeyPolicy {
    types: &'static [&'static str],
    min_rsa_bytes: usize,
    wanted: &'static str,
}

const ENROLMENT_KEYS: KeyPolicy = KeyPolicy {
    types: &["ecdsa-sha2-nistp256", "ssh-rsa"],
    min_rsa_bytes: MIN_RSA_MODULUS_BYTES,
    wanted: "an `ecdsa-sha2-nistp256` or `ssh-rsa` (3072 bits or more) public key \
             (no ed25519, so that the secrets suit both platforms)",
};

const LOGIN_KEYS: KeyPolicy = KeyPolicy {
    types: &[
        "ecdsa-sha2-nistp256",
        "ecdsa-sha2-nistp384",
        "ecdsa-sha2-nistp521",
        "ssh-rsa",
    ],
    min_rsa_bytes: 2048 / 8,
    wanted: "an ed25519 (Proxmox VE 9 only), ECDSA or RSA (2048 bits or more) public key",
};

const WANTED_WHOLE_KEY: &str = "a complete key: copy the whole line from its .pub file";

/// A type of key that OpenSSH 6.0 lacks.
struct ModernKeyType {
    name: &'static str,
    field_count: usize,
    /// The index of the field with the curve's point.
    point_field: usize,
    point_bytes: usize,
}

/// Those with `sk-` live on a security key.
#[rustfmt::skip]
static MODERN_KEY_TYPES: [ModernKeyType; 3] = [
    ModernKeyType { name: "ssh-ed25519", field_count: 2, point_field: 1, point_bytes: 32 },
    ModernKeyType { name: "sk-ssh-ed25519@openssh.com", field_count: 3, point_field: 1, point_bytes: 32 },
    ModernKeyType { name: "sk-ecdsa-sha2-nistp256@openssh.com", field_count: 4, point_field: 2, point_bytes: 65 },
];

fn modern_type_of(key: &str) -> Option<&'static ModernKeyType> {
    let name = key.split_whitespace().next()?;
    MODERN_KEY_TYPES.iter().find(|kind| kind.name == name)
}

/// Whether this public key says that it is of a type which OpenSSH 6.0 lacks.
pub fn needs_modern_openssh(key: &str) -> bool {
    modern_type_of(key).is_some()
}

/// Accepts a key of `site.ssh_keys`, and trims it.
pub fn login_key(text: &str) -> Validated<String> {
    let key = text.trim();
    let Some(kind) = modern_type_of(key).filter(|_| !key.contains(char::is_control)) else {
        return ecdsa_or_rsa_key(key, &LOGIN_KEYS);
    };

    let is_whole = parse_bare_key(key).is_some_and(|line| {
        let fields = line.fields().unwrap_or_default();
        fields.len() == kind.field_count
            && fields[0] == kind.name.as_bytes()
            && fields[kind.point_field].len() == kind.point_bytes
    });
    accept_if(is_whole, key, WANTED_WHOLE_KEY)
}

/// Accepts a strong public key of a type that OpenSSH 6.0 knows (docs/dev/facts.md 11), and trims
/// it.
pub(crate) fn public_key(text: &str) -> Validated<String> {
    ecdsa_or_rsa_key(text, &ENROLMENT_KEYS)
}

fn ecdsa_or_rsa_key(text: &str, policy: &KeyPolicy) -> Validated<String> {
    let key = text.trim();
    let words: Vec<&str> = key.split_whitespace().collect();
    if key.contains(['\r', '\n']) && count_keys(&words) > 0 {
        single_key(key)?;
        return Err("the key on one line: a line end stands in the middle of it".into());
    }

    let has_known_type = words
        .first()
        .is_some_and(|kind| policy.types.contains(kind));
    let fields = parse_bare_key(key).and_then(|key| key.fields());
    if has_known_type && fields.is_none_or(|fields| fields.len() < 3) {
        return Err(WANTED_WHOLE_KEY.into());
    }

    let is_valid = !key.chars().any(char::is_control) && public_number(key, policy).is_some();
    accept_if(is_valid, key, policy.wanted)
}

/// Refuses several keys in one string: sshd would take all but the first for a comment.
pub(crate) fn single_key(text: &str) -> Validated<&str> {
    match count_keys(&text.split_whitespace().collect::<Vec<_>>()) {
        0 | 1 => Ok(text),
        count => Err(format!(
            "one key in each string, as in [\"KEY\", \"KEY\"]: {count} stand in this one"
        )),
    }
}

/// Counts the keys. A key type that no key material follows is part of a comment.
fn count_keys(words: &[&str]) -> usize {
    words
        .array_windows()
        .filter(|[kind, material]| KEY_TYPES.contains(kind) && material.starts_with("AAAA"))
        .count()
}

/// Accepts a private key without a passphrase, in the PEM form that OpenSSH 6.0 reads.
pub(crate) fn private_key(text: &str) -> Validated<String> {
    let is_valid = match decode_pem(text) {
        Some(("EC", der)) => contains_bytes(&der, P256_OID),
        Some((_, der)) => der.len() > 2 * MIN_RSA_MODULUS_BYTES,
        None => false,
    };
    accept_if(
        is_valid,
        text,
        "an ECDSA P-256 or RSA (3072 bits or more) private key in PEM form (BEGIN EC PRIVATE KEY), as `cias-builder init` makes it",
    )
}

/// The text that replaces the join key on a node that has joined.
pub const REMOVED_JOIN_KEY: &str = "removed from this node, which has joined";

/// Accepts a join key: a private key, or [`REMOVED_JOIN_KEY`].
pub(crate) fn private_or_removed_key(text: &str) -> Validated<String> {
    if text == REMOVED_JOIN_KEY {
        Ok(text.to_owned())
    } else {
        private_key(text)
    }
}

/// Reports each public key that does not match its private key.
pub(super) fn check_key_pairs(secrets: &SiteSecrets, findings: &Findings) {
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
        if *private == REMOVED_JOIN_KEY {
            continue;
        }

        let is_pair = decode_pem(private)
            .zip(public_number(public, &ENROLMENT_KEYS))
            .is_some_and(|((_, der), number)| contains_bytes(&der, &number));
        if !is_pair && !findings.has_any_error(&[&format!("site.secrets.{name}"), &path]) {
            findings.report_problem(
                &path,
                format!("this is not the public half of {name}"),
                "derive it with `ssh-keygen -y`",
            );
        }
    }
}

/// Parses a key that has no options in front of it.
fn parse_bare_key(text: &str) -> Option<PublicKeyLine<'_>> {
    PublicKeyLine::parse(text).filter(|key| key.prefix.is_empty())
}

/// The modulus or curve point of an acceptable key, which its private half contains too.
fn public_number(text: &str, policy: &KeyPolicy) -> Option<Vec<u8>> {
    let key = parse_bare_key(text).filter(|key| policy.types.contains(&key.kind))?;
    key.public_number()
        .filter(|number| key.kind != "ssh-rsa" || number.len() >= policy.min_rsa_bytes)
}

/// The key type and DER content of a PEM file.
fn decode_pem(text: &str) -> Option<(&'static str, Vec<u8>)> {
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

fn contains_bytes(haystack: &[u8], needle: &[u8]) -> bool {
    haystack
        .windows(needle.len())
        .any(|window| window == needle)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_whole_ed25519_key_may_log_in_but_is_no_join_key() {
        let key =
            "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJ8qyvZ2VqzRrTHQQFzQ9dTzJYxUIcLzF7W8pKkrZ0c1";
        assert_eq!(login_key(&format!("{key}\n")).as_deref(), Ok(key));
        assert!(public_key(key).is_err());
        for (text, wanted) in [
            (key[..key.len() - 4].to_owned(), "a complete key"),
            ("ssh-ed25519".to_owned(), "a complete key"),
            (format!("{key}\n{key}"), "one key in each string"),
            (format!("no-pty {key}"), "public key"),
        ] {
            let found = login_key(&text).unwrap_err();
            assert!(found.contains(wanted), "{text}: {found}");
        }
    }

    #[test]
    fn an_ecdsa_security_key_may_log_in_if_it_is_whole() {
        let kind = "sk-ecdsa-sha2-nistp256@openssh.com";
        let fields: [&[u8]; 4] = [kind.as_bytes(), b"nistp256", &[4; 65], b"ssh:"];
        let mut bytes = Vec::new();
        for field in fields {
            bytes.extend(u32::try_from(field.len()).unwrap().to_be_bytes());
            bytes.extend(field);
            let key = format!("{kind} {}", STANDARD.encode(&bytes));
            assert_eq!(login_key(&key).is_ok(), field == b"ssh:");
            assert!(needs_modern_openssh(&key));
        }
    }

    #[test]
    fn the_defect_of_a_public_key_is_named() {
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
            (format!("{kind} {}", &material[..middle]), "a complete key"),
            (
                format!("{kind} {}", &material[..middle / 4 * 4]),
                "a complete key",
            ),
            (kind.to_owned(), "a complete key"),
            (
                "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAA".to_owned(),
                "no ed25519",
            ),
            (String::new(), "no ed25519"),
        ] {
            let found = public_key(&text).unwrap_err();
            assert!(found.contains(wanted), "{text}: {found}");
        }
        for text in [format!("{key}\n"), format!(" {key} "), format!("{key}\r\n")] {
            assert_eq!(public_key(&text).as_ref(), Ok(&key), "{text:?}");
        }
        assert!(single_key(&format!("{key} anna {key} bob")).is_err());
        let commented = format!("{key} Anna's ssh-rsa replacement");
        assert_eq!(
            (public_key(&commented).as_ref(), single_key(&commented)),
            (Ok(&commented), Ok(commented.as_str()))
        );
    }
}
