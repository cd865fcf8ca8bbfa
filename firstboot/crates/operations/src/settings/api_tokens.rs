//! The part of `cias rotate` that replaces the secrets of the `[[api_user]]` tokens.

use anyhow::Result;
use cias_setup::provision::declared::rotated_token_secret;
use toml_edit::{DocumentMut, Item, value};

use crate::common::local_node::refused;

/// Writes the secrets that follow from the new `site_key` into a site file.
pub(super) fn replace_secrets(document: &mut DocumentMut, site_key: &str) -> Result<()> {
    let secrets = document["site"]["secrets"].as_table_like_mut();
    let Some(entries) = secrets.and_then(|secrets| secrets.get_mut("api_user")) else {
        return Ok(());
    };
    // An index reaches the entries of `[[...]]` and of an inline list alike.
    let mut index = 0;
    while let Some(entry) = entries.get_mut(index) {
        let user = entry.get("name").and_then(Item::as_str).unwrap_or_default();
        entry["token_secret"] = value(rotated_token_secret(site_key, user)?);
        index += 1;
    }
    Ok(())
}

/// ONLY-FOR-0.5.0: such a node would keep the old secrets, and as the Master leave them valid.
pub(super) fn require_one_version(versions: &[String]) -> Result<()> {
    match versions.windows(2).find(|pair| pair[0] != pair[1]) {
        Some(pair) => Err(refused(format!(
            "the nodes have the versions {}, and might not all replace the API tokens: finish `cias upgrade` first",
            pair.join(" and ")
        ))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use cias_site::testing::example;

    use super::*;

    const OLD: &str = "11111111-5a5a-4a5a-8a5a-5a5a5a5a5a5a";

    fn rotated(text: &str, key_byte: &str) -> String {
        let mut document = text.parse().unwrap();
        replace_secrets(&mut document, &key_byte.repeat(32)).unwrap();
        document.to_string()
    }

    #[test]
    fn each_token_gets_its_own_secret_from_the_key_however_the_file_lists_them() {
        let mut tables = example();
        let mut inline = example();
        let mut list = Vec::new();
        for name in ["aa@pve", "bb@pve"] {
            let user = format!("[[api_user]]\nname = '{name}'\nrole = 'PVEAdmin'\ntoken = 'ci'\n");
            let secret =
                format!("[[site.secrets.api_user]]\nname = '{name}'\ntoken_secret = '{OLD}'\n");
            tables.extend([user.as_str(), &secret]);
            inline += &user;
            list.push(format!("{{ name = '{name}', token_secret = '{OLD}' }}"));
        }
        let section = format!("[site.secrets]\napi_user = [{}]\n", list.join(", "));
        let inline = inline.replace("[site.secrets]\n", &section);

        let mut all = BTreeSet::new();
        for text in [tables, inline] {
            for key in ["1a", "2b"] {
                let site = cias_site::from_text(&rotated(&text, key)).unwrap();
                all.extend(site.secrets.api_user.into_values());
            }
        }
        assert!(all.len() == 4 && !all.contains(OLD), "{all:?}");
        assert_eq!(rotated(&example(), "1a"), example());
    }

    #[test]
    fn nodes_of_two_versions_are_refused() {
        let versions = ["0.6.0", "0.6.0", "0.5.0"].map(str::to_owned);
        require_one_version(&versions[..2]).unwrap();
        let error = require_one_version(&versions).unwrap_err();
        assert!(error.to_string().contains("0.6.0 and 0.5.0"), "{error}");
    }
}
