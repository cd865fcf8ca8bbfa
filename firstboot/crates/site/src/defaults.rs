//! A site in which every key has its default.

use toml_edit::Table;

use super::findings::Findings;
use super::reader::TableReader;
use super::{Site, read};

/// The site of an empty file, for a simulation. It lacks the keys that have no default, such as the
/// secrets.
pub fn defaults() -> Site {
    read::site(
        &TableReader::root(&Table::new(), &Findings::new("", "")),
        None,
    )
}
