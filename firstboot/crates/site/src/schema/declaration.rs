//! The expression that both declares a key of the site file and reads it:
//!
//! ```text
//! goal: declare(section, "goal", AtOnce)
//!     .means("number of copies of each chunk")
//!     .number_or(2, 1..=9),
//! ```
//!
//! Its last call reads the value. An invalid value leaves a finding, and reads like a missing one.
//!
//! A default is the value that loses and leaks nothing. Existing files rely on a released one, so a
//! change needs an entry in `former_defaults`.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::ops::RangeInclusive;

use super::{Effect, SiteKey};
use crate::findings::display_path;
use crate::reader::TableReader;
use crate::shown::Disclosure;
use crate::values::Validated;

#[must_use]
pub(crate) struct Declaration<'a> {
    section: &'a TableReader<'a, 'a>,
    name: &'static str,
    /// [`Self::record`] adds the path, the default and the usual change name.
    key: SiteKey,
    own_change_name: Option<&'static str>,
    disclosure: Disclosure,
    fix_for_empty_list: Option<&'static str>,
}

/// Begins a declaration. The effect has no default, so that nobody can forget to decide it.
pub(crate) fn declare<'a>(
    section: &'a TableReader<'a, 'a>,
    name: &'static str,
    effect: Effect,
) -> Declaration<'a> {
    Declaration {
        section,
        name,
        key: SiteKey {
            path: "",
            effect,
            meaning: "",
            default: None,
            is_secret: false,
            first_release: None,
            example: None,
            caveat: None,
            change_name: "",
        },
        own_change_name: None,
        disclosure: Disclosure::Value,
        fix_for_empty_list: None,
    }
}

/// What can be said about a key. See the fields of [`SiteKey`].
impl Declaration<'_> {
    pub(crate) fn means(mut self, meaning: &'static str) -> Self {
        self.key.meaning = meaning;
        self
    }

    pub(crate) fn since(mut self, release: &'static str) -> Self {
        self.key.first_release = Some(release);
        self
    }

    pub(crate) fn with_example(mut self, example: &'static str) -> Self {
        self.key.example = Some(example);
        self
    }

    pub(crate) fn with_caveat(mut self, caveat: &'static str) -> Self {
        self.key.caveat = Some(caveat);
        self
    }

    /// Sets the [`SiteKey::change_name`] of a key whose field has another name.
    pub(crate) fn reported_as(mut self, name: &'static str) -> Self {
        self.own_change_name = Some(name);
        self
    }

    /// Limits how much of an invalid value a finding shows.
    pub(crate) fn showing(mut self, disclosure: Disclosure) -> Self {
        self.disclosure = disclosure;
        self
    }

    /// Refuses an empty list, with this advice.
    pub(crate) fn not_empty(mut self, fix: &'static str) -> Self {
        self.fix_for_empty_list = Some(fix);
        self
    }
}

/// The ways to read a key. The error of `accept` says what is wanted instead.
impl Declaration<'_> {
    pub(crate) fn is_set(&self) -> bool {
        self.record(None);
        self.section.has(self.name)
    }

    pub(crate) fn text<T>(self, accept: impl Fn(&str) -> Validated<T>) -> Option<T> {
        self.record(None);
        self.section
            .text_showing(self.name, self.disclosure, accept)
    }

    /// Panics if `accept` refuses the default, which every test of a site would show.
    pub(crate) fn text_or<T>(self, default: &str, accept: impl Fn(&str) -> Validated<T>) -> T {
        self.record(Some(format!("{default:?}")));
        let given = self
            .section
            .text_showing(self.name, self.disclosure, &accept);
        given.unwrap_or_else(|| accept(default).expect("a key accepts its own default"))
    }

    /// `wanted` describes the value to a user who has left the key out.
    pub(crate) fn required<T>(
        self,
        wanted: &str,
        accept: impl Fn(&str) -> Validated<T>,
    ) -> Option<T> {
        self.section.require(self.name, wanted);
        self.text(accept)
    }

    /// A required secret. A missing or invalid one reads as empty.
    pub(crate) fn secret(
        mut self,
        wanted: &str,
        accept: impl Fn(&str) -> Validated<String>,
    ) -> String {
        self.key.is_secret = true;
        self.record(None);
        let secret = self.section.secret(self.name, wanted, accept);
        secret.unwrap_or_default()
    }

    /// An invalid secret reads as empty, so that no other check reports it as missing.
    pub(crate) fn optional_secret(
        mut self,
        wanted: &str,
        accept: impl Fn(&str) -> Validated<String>,
    ) -> Option<String> {
        if self.section.has(self.name) {
            return Some(self.secret(wanted, accept));
        }
        self.key.is_secret = true;
        self.record(None);
        None
    }

    /// A text that may hold a secret, such as a URL. It is treated as one.
    pub(crate) fn confidential_text<T>(
        mut self,
        accept: impl Fn(&str) -> Validated<T>,
    ) -> Option<T> {
        self.key.is_secret = true;
        self.showing(Disclosure::Nothing).text(accept)
    }

    pub(crate) fn list<T>(self, accept: impl Fn(&str) -> Validated<T>) -> Vec<T> {
        self.record(None);
        self.given_list(accept).unwrap_or_default()
    }

    pub(crate) fn list_or<T: Display>(
        self,
        default: Vec<T>,
        accept: impl Fn(&str) -> Validated<T>,
    ) -> Vec<T> {
        let texts: Vec<String> = default.iter().map(T::to_string).collect();
        self.record(Some(format!("{texts:?}")));
        self.given_list(accept).unwrap_or(default)
    }

    pub(crate) fn number<T: TryFrom<i64>>(self, range: RangeInclusive<i64>) -> Option<T> {
        self.record(None);
        self.section.number_as(self.name, range)
    }

    pub(crate) fn number_or<T: TryFrom<i64> + Display>(
        self,
        default: T,
        range: RangeInclusive<i64>,
    ) -> T {
        self.record(Some(default.to_string()));
        self.section.number_or(self.name, default, range)
    }

    /// `None` for each of the `words`, of which the last is the default.
    pub(crate) fn number_or_word<T: TryFrom<i64>>(
        self,
        words: &[&str],
        range: RangeInclusive<i64>,
    ) -> Option<T> {
        self.record(words.last().map(|word| format!("{word:?}")));
        let number = self.section.words_or_number(self.name, words, range)?;
        number.try_into().ok()
    }

    pub(crate) fn numbers<T: TryFrom<i64> + Ord>(self, range: RangeInclusive<i64>) -> BTreeSet<T> {
        self.record(None);
        let numbers = self.section.number_list(self.name, range);
        let numbers = numbers.into_iter().flatten();
        numbers.filter_map(|it| it.try_into().ok()).collect()
    }

    pub(crate) fn flag(self) -> Option<bool> {
        self.record(None);
        self.section.flag(self.name)
    }

    pub(crate) fn flag_or(self, default: bool) -> bool {
        self.record(Some(default.to_string()));
        self.section.flag_or(self.name, default)
    }

    fn given_list<T>(&self, accept: impl Fn(&str) -> Validated<T>) -> Option<Vec<T>> {
        let Self { section, name, .. } = self;
        if let Some(fix) = self.fix_for_empty_list
            && section.list_length(name) == Some(0)
        {
            section.report_problem(name, "the list is empty", fix);
        }
        section.text_list(name, self.disclosure, accept)
    }

    /// Adds the key to [`super::SITE_KEYS`], if that list is being made. It is made once and lasts
    /// as long as the program, so its texts are leaked.
    fn record(&self, default: Option<String>) {
        let Some(keys) = self.section.listed_keys() else {
            return;
        };
        let path: &str = self.section.path_of(self.name).leak();
        keys.borrow_mut().push(SiteKey {
            path: display_path(path).leak(),
            default: default.map(|text| &*text.leak()),
            change_name: self.own_change_name.unwrap_or(usual_change_name(path)),
            ..self.key
        });
    }
}

/// The array of tables that holds the key at `path`, such as `nodes.machine` for
/// `nodes.machine[0].mac`. Without one, the first two parts of the path.
fn usual_change_name(path: &str) -> &str {
    let second_dot = path.match_indices('.').nth(1).map(|(at, _)| at);
    let end = path.find('[').or(second_dot);
    &path[..end.unwrap_or(path.len())]
}
