//! Gives the keys that a site file leaves out their declared defaults.
//!
//! A default that is missing or invalid is a mistake in this crate, not in the file. It causes a
//! panic, which the schema's tests would show.

use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use toml_edit::Table;

use super::findings::{Findings, display_path};
use super::reader::TableReader;
use super::schema::{DefaultValue, SiteKey};
use super::shown::Disclosure;
use super::values::Validated;
use super::{Site, read};

/// The site of an empty file, for a simulation. It lacks the keys that have no default, such as the
/// secrets.
pub fn defaults() -> Site {
    read::site(
        &TableReader::root(&Table::new(), &Findings::new("", "")),
        None,
    )
}

/// The declared default of the key at `path`, as `convert` makes it.
fn declared<T>(path: &str, convert: impl FnOnce(DefaultValue) -> Option<T>) -> T {
    SiteKey::find(&display_path(path))
        .and_then(|key| convert(key.default?))
        .unwrap_or_else(|| panic!("{path} is declared without a default that its reader accepts"))
}

pub(crate) fn default_number<T: TryFrom<i64>>(path: &str) -> T {
    declared(path, |default| match default {
        DefaultValue::Number(number) => number.try_into().ok(),
        _ => None,
    })
}

pub(crate) fn is_default_address(path: &str, address: Ipv4Addr) -> bool {
    declared(path, |default| match default {
        DefaultValue::Text(text) => Some(text.parse() == Ok(address)),
        _ => None,
    })
}

/// An invalid value leaves a finding, and also reads as the default.
impl TableReader<'_, '_> {
    pub(crate) fn text_or_default<T>(
        &self,
        key: &'static str,
        accept: impl Fn(&str) -> Validated<T>,
    ) -> T {
        self.text(key, &accept).unwrap_or_else(|| {
            declared(&self.path_of(key), |default| match default {
                DefaultValue::Text(text) => accept(text).ok(),
                _ => None,
            })
        })
    }

    pub(crate) fn list_or_default<T>(
        &self,
        key: &'static str,
        accept: impl Fn(&str) -> Validated<T>,
    ) -> Vec<T> {
        let given = self.text_list(key, Disclosure::Value, &accept);
        given.unwrap_or_else(|| {
            declared(&self.path_of(key), |default| match default {
                DefaultValue::List(items) => items.iter().map(|item| accept(item).ok()).collect(),
                _ => None,
            })
        })
    }

    pub(crate) fn number_or_default<T: TryFrom<i64>>(
        &self,
        key: &'static str,
        range: RangeInclusive<i64>,
    ) -> T {
        self.number(key, range)
            .and_then(|number| number.try_into().ok())
            .unwrap_or_else(|| default_number(&self.path_of(key)))
    }

    pub(crate) fn flag_or_default(&self, key: &'static str) -> bool {
        self.flag(key).unwrap_or_else(|| {
            declared(&self.path_of(key), |default| match default {
                DefaultValue::Flag(flag) => Some(flag),
                _ => None,
            })
        })
    }
}
