//! Validates a password hash, and explains how one got damaged between a terminal and the file.

use super::{Validated, accept_if, is_made_of, parse_digits};

/// How a yescrypt hash begins.
pub const YESCRYPT_PREFIX: &str = "$y$";

/// The rounds that crypt(3) takes.
const VALID_ROUNDS: std::ops::RangeInclusive<u32> = 1000..=999_999_999;

/// From this length on, text may be the rest of a hash and not a plain password.
const MIN_FRAGMENT_LENGTH: usize = 20;

/// A password hash that wheezy verifies: SHA-256 or SHA-512 crypt (docs/dev/facts.md 11).
pub fn password_hash(text: &str) -> Validated<String> {
    accept_if(is_complete_hash(text)?, text, hash_advice(text))
}

/// Root's password hash, which on Proxmox VE 9 may also be yescrypt.
pub fn root_password_hash(text: &str) -> Validated<String> {
    let Some(fields) = text.strip_prefix(YESCRYPT_PREFIX) else {
        return password_hash(text);
    };
    accept_if(
        is_complete_yescrypt(fields),
        text,
        "the whole yescrypt hash and nothing else, as `mkpasswd` prints it, or a hash as `openssl passwd -6` makes it",
    )
}

/// Whether `fields` is `PARAMETERS$SALT$HASH`, as in crypt(5).
fn is_complete_yescrypt(fields: &str) -> bool {
    let [parameters, salt, hash] = fields.split('$').collect::<Vec<_>>()[..] else {
        return false;
    };
    parameters.len() >= 3
        && (2..=86).contains(&salt.len())
        && hash.len() == 43
        && fields.split('$').all(is_crypt_text)
}

fn is_crypt_text(text: &str) -> bool {
    is_made_of(text, "./")
}

/// Whether `text` is a complete hash. An invalid number of rounds is an error.
fn is_complete_hash(text: &str) -> Validated<bool> {
    let parts: Vec<&str> = text.split('$').collect();
    let length = match parts.get(..2) {
        Some(["", "6"]) => 86,
        Some(["", "5"]) => 43,
        _ => return Ok(false),
    };

    let rounds = match parts[..] {
        [_, _, rounds, _, _] => rounds.strip_prefix("rounds="),
        _ => None,
    };
    // crypt(3) would substitute another number, so that no password could ever match the hash.
    if rounds.is_some_and(|n| {
        !parse_digits::<u32>(n).is_some_and(|n| VALID_ROUNDS.contains(&n)) || n.starts_with('0')
    }) {
        return Err(
            "a hash with 1000 to 999999999 rounds, without leading zeros: crypt(3) knows no other"
                .into(),
        );
    }

    let [.., salt, hash] = parts[..] else {
        return Ok(false);
    };
    let is_whole = parts.len() == 4 || rounds.is_some();
    let is_salt = (1..=16).contains(&salt.len()) && is_crypt_text(salt);
    Ok(is_whole && is_salt && hash.len() == length && is_crypt_text(hash))
}

/// The advice for a text that is not a hash.
fn hash_advice(text: &str) -> &'static str {
    let has_prefix = |text: &str| text.starts_with("$6$") || text.starts_with("$5$");
    let is_fragment = || text.len() >= MIN_FRAGMENT_LENGTH && is_crypt_text(text);
    if text.contains(char::is_whitespace) && text.contains('$') {
        "a hash without spaces or line breaks"
    } else if text.split(':').nth(1).is_some_and(has_prefix) {
        "the hash alone, which is the second field of that line of /etc/shadow"
    } else if has_prefix(text) || is_fragment() {
        "a complete hash: in a shell, put it in single quotes, or `$` begins a variable"
    } else {
        "a hash that begins with $6$ or $5$ (or $y$, for root on Proxmox VE 9): run `openssl passwd -6` on your workstation, or `mkpasswd -m sha-512`"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_root_may_have_a_yescrypt_hash_and_only_a_whole_one() {
        let hash = format!("$y$j9T$abcdefghijklmnop${}", "a".repeat(43));
        assert_eq!(root_password_hash(&hash).as_ref(), Ok(&hash));
        assert!(password_hash(&hash).is_err());
        for damaged in [
            hash[..hash.len() - 1].to_owned(),
            format!("{hash}:19000"),
            hash.replace("j9T$", ""),
            hash.replace("abc", "a:c"),
        ] {
            assert!(root_password_hash(&damaged).is_err(), "{damaged}");
        }
    }

    #[test]
    fn the_defect_of_a_hash_is_named() {
        let hash = format!("$6$saltsalt${}", "a".repeat(86));
        let cut = &hash[..50];
        for (text, wanted) in [
            (format!("{hash} "), "without spaces"),
            (format!("{hash}\n"), "line breaks"),
            (hash.replace("saltsalt$", "saltsalt$ "), "without spaces"),
            (
                format!("root:{hash}:19000:0:99999:7:::"),
                "the second field",
            ),
            (cut.to_owned(), "a complete hash"),
            ("$6$saltsalt".to_owned(), "a complete hash"),
            // What is left where a shell took `$6`, `$saltsalt` and `$aaa` for variables.
            (format!("/{}", "a".repeat(40)), "a complete hash"),
            ("my secret".to_owned(), "openssl passwd"),
            ("secret".to_owned(), "openssl passwd"),
            ("$y$j9T$abc$def".to_owned(), "openssl passwd"),
        ] {
            let found = password_hash(&text).unwrap_err();
            assert!(found.contains(wanted), "{text}: {found}");
        }
        assert_eq!(password_hash(&hash), Ok(hash));
    }
}
