//! No message shows a secret: each kind of secret is written wrongly under each key that may get
//! one.

use std::fmt::Write as _;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use cias_site::region::RegionPayload;

/// Keys that hold a secret, or get one by mistake: a private key in a public one's place, a token
/// in a URL.
const SECRET_KEYS: [(&str, &str); 13] = [
    ("site", "root_password_hash"),
    ("site", "ssh_keys"),
    ("site.secrets", "key"),
    ("site.secrets", "join_key"),
    ("site.secrets", "join_key_public"),
    ("site.secrets", "enrol_host_key"),
    ("site.secrets", "enrol_host_key_public"),
    ("site.secrets", "vrrp_password"),
    ("site.secrets", "relay_password"),
    ("site.secrets", "http_proxy"),
    ("site.secrets", "gateway_password_hash"),
    ("gateway", "url"),
    ("notify", "webhook"),
];

/// Keys with other texts, into which a whole secret may be pasted.
const OTHER_KEYS: [(&str, &str); 20] = [
    ("site", "cluster_name"),
    ("site", "domain"),
    ("site", "rack"),
    ("site", "mail"),
    ("site", "timezone"),
    ("site", "secrets_file"),
    ("network", "gateway"),
    ("network", "dns"),
    ("network", "lan"),
    ("network", "wan_address"),
    ("network", "bond_mode"),
    ("nodes", "rows"),
    ("nodes", "name_pattern"),
    ("role", "priority"),
    ("install", "accept_eula"),
    ("disks", "match"),
    ("moosefs", "goal"),
    ("moosefs", "networks"),
    ("backup", "guests"),
    ("notify", "relay"),
];

/// Part of each secret below, which must never be shown.
const SECRET_PART: &str = "hunter2Kq7";

/// Valid and invalid TOML that puts a secret after a key. KEY and SECRET are placeholders.
const SYNTAXES: [&str; 19] = [
    "KEY = \"SECRET\"",
    "KEY = 'SECRET'",
    "KEY = \"\"\"\nSECRET\n\"\"\"",
    "KEY = [\"SECRET\"]",
    "KEY = [\n  'SECRET', 7,\n]",
    "KEY = [[\"SECRET\"]]",
    "KEY = { KEY = \"SECRET\" }",
    "KEY = \"\"\"\nSECRET",
    "KEY = SECRET",
    "KEY = \"SECRET",
    "KEY = SECRET\"",
    "KEY = \"SECRET\" SECRET",
    "KEY = \"\\qSECRET\"",
    "KEY \"SECRET\"",
    "KEY: SECRET",
    "KEY = \"SECRET\"\nKEY = \"SECRET\"",
    "KEY.SECRET = 1",
    "KEYS = \"SECRET\"",
    "SECRET",
];

/// A password, a key in PEM form, a hash, and a token in a URL.
const SECRETS: [&str; 4] = [
    "hunter2Kq7",
    "-----BEGIN EC PRIVATE KEY----- MHcCAQEEID21hunter2Kq7l383pdl1E8HN/ZwUFBOwJ9V2nPXyJbfrIoAoGCCqGSM49==",
    "$6$rounds=10$hunter2Kq7$hunter2Kq7",
    "https://user:hunter2Kq7@alarm.example.com/hunter2Kq7\u{1}",
];

const MINIMAL_SITE: [(&str, &str); 4] = [
    ("", "schema = 1"),
    ("site", "domain = \"example.com\""),
    ("site", "mail = \"admin@example.com\""),
    ("install", "accept_eula = true"),
];

fn secret_lines() -> Vec<(String, String)> {
    let text = include_str!("../site/secrets.toml")
        .parse::<toml_edit::DocumentMut>()
        .unwrap();
    let mut lines = vec![(
        "site".to_owned(),
        format!(
            "root_password_hash = {}",
            text["site"]["root_password_hash"]
        ),
    )];
    for (key, value) in text["site"]["secrets"].as_table().unwrap() {
        lines.push(("site.secrets".to_owned(), format!("{key} = {value}")));
    }
    lines
}

fn main_lines() -> Vec<(String, String)> {
    MINIMAL_SITE
        .iter()
        .map(|(table, line)| ((*table).to_owned(), (*line).to_owned()))
        .collect()
}

/// The lines as a file, with `text` instead of the line of `key`.
fn file_with(lines: &[(String, String)], table: &str, key: &str, text: &str) -> String {
    let mut lines = lines.to_vec();
    lines.retain(|(other, line)| other != table || !line.starts_with(&format!("{key} =")));
    lines.push((table.to_owned(), text.to_owned()));
    let mut all = String::new();
    for table in [
        "",
        "site",
        "site.secrets",
        "network",
        "nodes",
        "role",
        "install",
        "disks",
        "moosefs",
        "backup",
        "notify",
    ] {
        if !table.is_empty() {
            writeln!(all, "[{table}]").unwrap();
        }
        for (_, line) in lines.iter().filter(|(other, _)| other == table) {
            writeln!(all, "{line}").unwrap();
        }
    }
    all
}

fn put(path: &Path, text: &str) {
    fs::write(path, text).unwrap();
    fs::set_permissions(path, Permissions::from_mode(0o600)).unwrap();
}

/// Whether the site file is valid, and everything that a program could print about it.
fn all_output(path: &Path) -> (bool, String) {
    match cias_site::validate_site(path) {
        Err(error) => (false, format!("{error:#} {error:?}")),
        Ok(Err(findings)) => {
            let error = cias_site::check_error(path, &findings);
            let json = serde_json::to_string(&findings).unwrap();
            (
                false,
                format!("{error:#}\n{error:?}\n{findings:?}\n{findings:#?}\n{json}"),
            )
        }
        Ok(Ok(loaded)) => {
            let payload = RegionPayload {
                build_id: String::new(),
                manifest_sha256: String::new(),
                site_toml: loaded.text.clone(),
            };
            let json = serde_json::to_string(&loaded.site).unwrap();
            (
                true,
                format!("{loaded:?}\n{loaded:#?}\n{payload:?}\n{json}"),
            )
        }
    }
}

#[test]
fn a_secret_in_the_wrong_place_or_form_is_never_shown() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("site.toml");
    let secrets_path = dir.path().join("secrets.toml");
    let with_secrets = [main_lines(), secret_lines()].concat();
    let mut without_secrets = main_lines();
    without_secrets.push(("site".into(), "secrets_file = \"secrets.toml\"".into()));
    let mut shown = Vec::new();
    let mut tried = 0;
    let mut check = |what: String, secret: bool| {
        let (is_valid, printed) = all_output(&path);
        tried += 1;

        // Some values are valid, such as a password of eight letters. Those must not be shown
        // either.
        assert!(is_valid || printed.contains("found"), "{what}: {printed}");

        // A valid value of a key that holds no secret may be shown.
        if printed.contains(SECRET_PART) && (secret || !is_valid) {
            shown.push(what);
        }
    };
    for syntax in SYNTAXES {
        for secret in SECRETS {
            for (table, key) in SECRET_KEYS {
                let text = syntax.replace("KEY", key).replace("SECRET", secret);
                put(&path, &file_with(&with_secrets, table, key, &text));
                check(format!("{table}.{key} in one file: {text}"), true);
                put(&path, &file_with(&without_secrets, "site", "-", ""));
                put(
                    &secrets_path,
                    &file_with(&secret_lines(), table, key, &text),
                );
                check(format!("{table}.{key} in the second file: {text}"), true);
            }
            // A value that looks like a secret is hidden under any key. A password can't be
            // recognised.
            if secret != SECRET_PART && !syntax.starts_with("KEY.") {
                for (table, key) in OTHER_KEYS {
                    let text = syntax.replace("KEY", key).replace("SECRET", secret);
                    put(&path, &file_with(&with_secrets, table, key, &text));
                    check(format!("{table}.{key}: {text}"), false);
                }
            }
        }
    }
    assert!(tried > 2000, "{tried}");
    assert!(
        shown.is_empty(),
        "{} of {tried} show it:\n{}",
        shown.len(),
        shown.join("\n")
    );
}

#[test]
fn a_good_site_shows_none_of_its_secrets() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("site.toml");
    put(
        &path,
        &file_with(
            &[main_lines(), secret_lines()].concat(),
            "notify",
            "webhook",
            "webhook = \"https://h.example.com/hunter2Kq7\"",
        ),
    );
    let (is_valid, printed) = all_output(&path);
    assert!(is_valid, "{printed}");

    for secret in [
        "hunter2",
        "qFmFH.bQmmtX",
        "5a5a5a5a",
        "MHcCAQEE",
        "abcd1234",
    ] {
        assert!(!printed.contains(secret), "{secret} in {printed}");
    }
    assert!(printed.contains("https://h.example.com/..."), "{printed}");
}
