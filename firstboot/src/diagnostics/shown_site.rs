//! A site file as anybody may see it: all but its secrets stays as it was written.

use anyhow::{Result, anyhow};
use toml_edit::{DocumentMut, TableLike};

use super::filter::HIDDEN;
use super::marks::Pem;
use super::secrets::{is_of_a_key, is_secret};

/// The text of a site file without its secrets, those in comments too.
pub fn without_secrets(text: &str) -> Result<String> {
    // The whole error would show a line, and so perhaps a secret.
    let mut document: DocumentMut = text
        .parse()
        .map_err(|error: toml_edit::TomlError| anyhow!("{}", error.message()))?;
    hide(document.as_table_mut());
    let mut pem = Pem::default();
    // What is left of secrets stands in comments.
    Ok(document
        .to_string()
        .split_inclusive('\n')
        .map(|line| comment(line, &mut pem))
        .collect())
}

fn hide(table: &mut dyn TableLike) {
    for (key, item) in table.iter_mut() {
        if let Some(value) = item.as_value_mut().filter(|_| is_secret(&key)) {
            let decor = value.decor().clone();
            *value = HIDDEN.into();
            *value.decor_mut() = decor;
        } else if let Some(inner) = item.as_table_like_mut() {
            hide(inner);
        }
    }
}

/// A line without what may be a secret.
fn comment(line: &str, pem: &mut Pem) -> String {
    let is_comment = line.trim_start().starts_with('#');
    let assigned = line.split_once('=').filter(|(key, _)| {
        let key = key.trim_matches(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        is_comment && is_secret(key.rsplit(['.', ' ']).next().unwrap_or(key))
    });
    let is_in_pem = !pem.hidden(line.as_bytes()).is_empty();
    match assigned {
        _ if is_in_pem => format!("# {HIDDEN}\n"),
        Some((key, _)) => format!("{key}= \"{HIDDEN}\"\n"),
        None => {
            let words = line.split(|c: char| !(c.is_ascii_alphanumeric() || "+/=".contains(c)));
            words
                .filter(|word| is_of_a_key(word))
                .fold(line.to_owned(), |line, word| line.replace(word, HIDDEN))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_hidden_wherever_they_stand_and_nothing_else_is() {
        let key = "5a".repeat(32);
        let text = format!(
            "# Its password is a secret: keep it\n[site]\nmail = \"a@b.c\" # the boss\nroot_password_hash = '$6$s$h'\n\
             secrets = {{ key = \"{key}\", vrrp_password = \"abcd1234\", join_key_public = \"ecdsa AAAA{key}\" }}\n\
             #~ relay_password = \"p4ss\"\n# old key {key}\n# -----BEGIN EC PRIVATE KEY-----\n# MHcC\n# -----END EC PRIVATE KEY-----\n\
             [notify]\nwebhook = \"https://h.example/token\"\n"
        );
        let wanted = format!(
            "# Its password is a secret: keep it\n[site]\nmail = \"a@b.c\" # the boss\nroot_password_hash = \"[redacted]\"\n\
             secrets = {{ key = \"[redacted]\", vrrp_password = \"[redacted]\", join_key_public = \"ecdsa AAAA{key}\" }}\n\
             #~ relay_password = \"[redacted]\"\n# old key [redacted]\n# [redacted]\n# [redacted]\n# [redacted]\n\
             [notify]\nwebhook = \"[redacted]\"\n"
        );
        assert_eq!(without_secrets(&text).unwrap(), wanted);
        let error = without_secrets("key = 'abc").unwrap_err().to_string();
        assert!(!error.contains("abc"), "{error}");
    }
}
