//! Enrolment: how a server with an identity is admitted to the cluster, over ssh and one server at
//! a time (docs/dev/joining.md).

pub mod kept_key;
pub mod keys;
pub mod late_confirmation;
pub mod manage;
pub mod policy;
pub mod protocol;
pub mod returning;
pub mod service;
pub mod site_copy;
pub mod store;

use anyhow::Result;
use cias_host::system::System;
use cias_host::{files, hex};
use cias_site::{installed, region};

/// The session that holds the lock on this file lets its node join.
pub const JOIN_LOCK_FILE: &str = "/run/cias/join.lock";

/// A keyed hash of the site's `key`, in hexadecimal, that tells the nodes of different sites apart.
pub fn site_tag(key: &str) -> Result<String> {
    Ok(hex::encode(region::keyed_hash(key, "cias enrol", b"")?))
}

/// Removes the join key from this node once it is in the cluster, so that nobody can join with a
/// stolen disk. Everything else in the site file stays as it is, comments included.
pub fn remove_join_key(system: &System) -> Result<()> {
    files::remove(&system.root.path("/run/cias/join/key"))?;
    let path = system.root.path(installed::SITE_FILE);
    if path.exists() {
        site_copy::remove_key_from_file(&path)?;
    }
    site_copy::remove_key_from_recorded_files(system)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_platform::programs::Fake;
    use cias_site::from_text;
    use cias_site::keys::REMOVED_JOIN_KEY;
    use cias_site::testing::example;

    use super::*;

    #[test]
    fn a_node_forgets_the_join_key_and_nothing_else_and_an_image_needs_it() {
        use std::os::unix::fs::PermissionsExt;
        let tree = Tree::from_text("/etc/cias/\n/run/cias/join/key = secret\n");
        let root = tree.root();
        let path = root.path(installed::SITE_FILE);
        let before = format!("# of the administrator\n{}", example());
        std::fs::write(&path, &before).unwrap();
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o600)).unwrap();
        let key = from_text(&before).unwrap().secrets.join_key;
        for _ in 0..2 {
            let fake = Fake::default();
            remove_join_key(&fake.on(root.clone())).unwrap();
            let text = std::fs::read_to_string(&path).unwrap();
            let body = key.lines().nth(1).unwrap();
            assert_eq!(
                before.matches(body).count(),
                text.matches(body).count() + 1,
                "{text}"
            );
            assert!(
                text.starts_with("# of the administrator\nschema = 1\n"),
                "{text}"
            );
            assert_eq!(
                std::fs::metadata(&path).unwrap().permissions().mode() & 0o777,
                0o600
            );
            let site = installed::load(&root).unwrap();
            assert_eq!(site.secrets.join_key, REMOVED_JOIN_KEY);
            let findings = from_text(&text).unwrap_err();
            assert_eq!(findings.len(), 1, "{findings:?}");
            assert!(
                findings[0]
                    .to_string()
                    .contains("use the site file that the image was built from")
            );
        }
        assert!(!root.exists("/run/cias/join/key"));
    }

    #[test]
    fn the_join_key_goes_from_a_site_file_however_it_was_saved() {
        let text = format!("# K\u{f6}ln\n{}", example());
        let wanted = site_copy::without_key(&text).unwrap();
        let wide = format!("\u{feff}{text}")
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect();
        for (what, bytes) in [
            ("UTF-16", wide),
            ("old line ends", text.replace('\n', "\r").into_bytes()),
            (
                "line ends of Windows",
                text.replace('\n', "\r\n").into_bytes(),
            ),
        ] {
            let tree = Tree::from_text("/etc/cias/\n/var/lib/cias/\n/root/\n");
            let root = tree.root();
            let installed = root.path(installed::SITE_FILE);
            let given = root.path("/root/site.toml");
            for path in [&installed, &given] {
                files::write(path, &bytes, 0o600).unwrap();
                assert!(site_copy::holds_join_key(path), "{what}");
            }
            site_copy::GivenSiteFiles::find(&root, &given)
                .record(&root)
                .unwrap();
            let fake = Fake::default();
            remove_join_key(&fake.on(root.clone())).unwrap();
            for path in [&installed, &given] {
                assert_eq!(std::fs::read_to_string(path).unwrap(), wanted, "{what}");
            }
        }
    }

    #[test]
    fn an_unreadable_record_of_the_given_files_is_an_error_and_stays() {
        const RECORD: &str = "/var/lib/cias/given-site.json";
        let damaged = format!("{RECORD} = [\"/root/site\n");
        let unreadable = format!("{RECORD}/\n");
        for record in [damaged, unreadable] {
            let tree = Tree::from_text(&record);
            let fake = Fake::default();
            let error = remove_join_key(&fake.on(tree.root())).expect_err(&record);
            let message = format!("{error:#}");
            assert!(
                message.contains(&format!("then remove {RECORD} and run `cias run`")),
                "{message}"
            );
            assert!(tree.root().exists(RECORD));
        }
    }

    #[test]
    fn a_site_file_that_is_no_text_is_left_and_named() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("site.toml");
        let bytes = [b"# K\xf6ln\n", example().as_bytes()].concat();
        std::fs::write(&path, &bytes).unwrap();
        let error = format!("{:#}", site_copy::remove_key_from_file(&path).unwrap_err());
        assert!(
            error.contains("site.toml: the file contains the byte 0xF6")
                && error.contains("as text in UTF-8"),
            "{error}"
        );
        assert_eq!(std::fs::read(&path).unwrap(), bytes);
    }

    #[test]
    fn each_site_has_a_tag_of_its_own() {
        let tag = |digits: &str| site_tag(&digits.repeat(32)).unwrap();
        assert_eq!(tag("5a").len(), 64);
        assert_ne!(tag("5a"), tag("5b"));
        assert!(super::site_tag("5a").is_err());
    }
}
