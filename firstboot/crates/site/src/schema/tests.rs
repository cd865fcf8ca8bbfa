use std::collections::BTreeSet;

use toml_edit::DocumentMut;

use super::*;
use crate::testing::example;
use crate::{from_text, redact};

/// The file `text` with `key` set to `value`, which is TOML.
fn with_key(text: &str, key: &SiteKey, value: &str) -> String {
    let mut document: DocumentMut = text.parse().unwrap();
    let mut item = document.as_item_mut();
    for part in key.path.split('.') {
        if item.is_array_of_tables() {
            item = &mut item[0];
        }
        item = &mut item[part];
    }
    *item = value.parse().unwrap();
    document.to_string()
}

/// A site with a table in each array, so that all keys are read.
fn site_with_arrays() -> String {
    example()
        + "[[nas]]\nposition = '1-1'\n[[nodes.machine]]\nserial = 'A'\n"
        + "[nodes.machine.install.disk]\n"
        + "[[hook]]\nname = 'a'\nonce_per = 'node'\nscript = 'a'\n"
        + "[[networks]]\nname = 'a'\nports = ['ixgbe']\ncarries = ['guests']\n"
}

#[test]
fn each_key_is_declared_once_and_with_its_meaning() {
    let mut paths = BTreeSet::new();
    for key in &*SITE_KEYS {
        assert!(paths.insert(key.path) && !key.meaning.is_empty(), "{key:?}");
    }
}

#[test]
fn writing_a_declared_default_changes_nothing() {
    let json = |text: &str| serde_json::to_value(from_text(text).unwrap()).unwrap();
    let site = site_with_arrays();
    for key in &*SITE_KEYS {
        if let Some(default) = key.default {
            let explicit = with_key(&site, key, default);
            assert_eq!(json(&explicit), json(&site), "{}", key.path);
        }
    }
}

#[test]
fn a_declared_secret_is_neither_quoted_nor_left_in_a_redacted_file() {
    for key in SITE_KEYS.iter().filter(|key| key.is_secret) {
        let site = site_with_arrays()
            + "[[site.secrets.storage]]\n[[site.secrets.api_user]]\n[[site.secrets.subscription]]\n";
        let text = with_key(&site, key, "'a hunter2 '");
        let findings = from_text(&text).unwrap_err();
        assert!(findings.iter().any(|finding| finding.key == key.path));

        let shown = format!("{findings:?} {}", redact::without_secrets(&text).unwrap());
        assert!(!shown.contains("hunter2"), "{}", key.path);
        assert_ne!(key.effect, Effect::Never, "that refusal quotes the values");
    }
}

#[test]
fn keys_that_are_reported_under_one_name_are_applied_alike() {
    let treatment = |key: &SiteKey| match key.effect {
        Effect::AtNextUse => (Effect::AtOnce, key.caveat),
        effect => (effect, key.caveat),
    };
    for key in &*SITE_KEYS {
        let first = SiteKey::find_by_change_name(key.change_name).unwrap();
        assert_eq!(treatment(key), treatment(first), "{}", key.path);
    }
}
