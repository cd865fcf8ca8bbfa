//! Reads the secrets of this node, so that they are recognised wherever they appear.

use std::io::Read;

use anyhow::Result;
use cias_cluster::enrol::kept_key::KEPT_JOIN_KEY_FILE;
use cias_host::system::Sysroot;
use cias_platform::{cluster, pmxcfs};
use cias_site::Site;
use cias_site::decode::decode;
use cias_site::redact::{
    SecretFilter, is_secret_key, looks_like_key_material, secret_part_of_url, secret_values,
};
use cias_storage::moosefs::auth;
use cias_storage::moosefs::password::MountPassword;

/// The `.toml` files here have the site's secrets, even if they cannot be loaded as a site.
const SITE_FILES_DIRECTORY: &str = "/etc/cias";

/// Files that are secrets as a whole.
const SECRET_FILES: [&str; 9] = [
    KEPT_JOIN_KEY_FILE,
    "/etc/cluster/corosync.authkey",
    "/etc/corosync/authkey",
    pmxcfs::TICKET_KEY,
    pmxcfs::ROOT_CA_KEY,
    pmxcfs::CSRF_KEY,
    pmxcfs::LOCAL_TLS_KEY,
    "/root/.ssh/id_rsa",
    "/root/.ssh/id_ecdsa",
];

const MAX_SECRET_FILE_SIZE: u64 = 256 << 10;

/// A filter that knows the secrets of the node below `root`.
pub(crate) fn build_filter(root: &Sysroot, site: Option<&Site>) -> Result<SecretFilter> {
    let mut secrets = site.map_or_else(Vec::new, secrets_of_site);
    for name in root
        .list_dir(SITE_FILES_DIRECTORY)
        .iter()
        .filter(|name| name.contains(".toml"))
    {
        let bytes = read_head(root, &format!("{SITE_FILES_DIRECTORY}/{name}"));
        secrets.extend(secrets_in_text(&String::from_utf8_lossy(&bytes)));
        // Once more as decoded text, because the file may be in UTF-16.
        secrets.extend(secrets_in_text(&decode(&bytes).text));
    }
    secrets.extend(SECRET_FILES.iter().map(|file| read_head(root, file)));
    secrets.push(read_head(root, cias_status_page::token::TOKEN_FILE));
    secrets.push(read_head(root, cluster::of(root).key_file));
    SecretFilter::new(secrets.iter().map(Vec::as_slice))
}

fn read_head(root: &Sysroot, path: &str) -> Vec<u8> {
    let path = root.path(path);
    let mut bytes = Vec::new();
    // A file that is missing or unreadable has no secret to recognise.
    if path.is_file() {
        let _ = std::fs::File::open(path)
            .and_then(|file| file.take(MAX_SECRET_FILE_SIZE).read_to_end(&mut bytes));
    }
    bytes
}

fn secrets_of_site(site: &Site) -> Vec<Vec<u8>> {
    let mut all = secret_values(site);
    all.extend(auth::site_auth_code(site).ok());
    all.extend(MountPassword::ALL.iter().flat_map(|it| it.of(site)));
    all.into_iter().map(String::into_bytes).collect()
}

/// The secrets of a site file that may not even be TOML: the values of their keys, and all that may
/// be part of a private key.
fn secrets_in_text(text: &str) -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    for line in text.lines() {
        let is_material = |c: char| c.is_ascii_alphanumeric() || "+/=".contains(c);
        if let Some((key, value)) = line.split_once('=') {
            let key = key
                .rsplit('.')
                .next()
                .unwrap_or(key)
                .trim_matches(|c: char| " \t\"'{".contains(c));
            let value = value.trim().trim_matches(['"', '\'']);
            let value = value.split(['"', '\'']).next().unwrap_or(value);
            match key {
                "webhook" => all.extend(secret_part_of_url(value)),
                _ if is_secret_key(key) => all.push(value.to_owned()),
                _ => {}
            }
        }

        all.extend(
            line.split(|c| !is_material(c))
                .filter(|word| looks_like_key_material(word))
                .map(ToOwned::to_owned),
        );
    }
    all.into_iter().map(String::into_bytes).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_a_url_everything_behind_the_host_is_secret() {
        assert_eq!(
            secret_part_of_url("https://h.example/a/b?c=d"),
            Some("/a/b?c=d".to_owned())
        );
        assert_eq!(
            secret_part_of_url("https://h.example/a"),
            Some("h.example/a".to_owned())
        );
        assert!(secret_part_of_url("https://h.example/").is_none());
    }

    #[test]
    fn the_secrets_of_a_broken_site_file_are_still_found() {
        let text = "[site\nroot_password_hash = \"$6$s$h0123456\"\nsecrets = {\nkey = '5a5a'\nvrrp_password = \"abcd1234\" # x\n\
                    relay_password = 'p4ss w'\n\
                    join_key = \"\"\"-----BEGIN X-----\nMHcCAQEEIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA\n\
                    join_key_public = \"ecdsa AAAAE2VjZHNhLXNoYTItbmlzdHAyNTYAAAAIbmlzdHAy\"\nwebhook = \"https://h/tok\"\n";
        let found = secrets_in_text(text);
        let found: Vec<&str> = found
            .iter()
            .map(|bytes| std::str::from_utf8(bytes).unwrap())
            .collect();
        for wanted in [
            "$6$s$h0123456",
            "5a5a",
            "p4ss w",
            "abcd1234",
            "MHcCAQEEIAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA",
            "h/tok",
        ] {
            assert!(found.contains(&wanted), "{wanted}: {found:?}");
        }
        assert!(
            !found.iter().any(|word| word.starts_with("AAAAE2")),
            "{found:?}"
        );
    }
}
