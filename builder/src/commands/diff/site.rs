//! The keys in which the sites on two built images differ. The values of secrets are not shown.

use anyhow::{Context, Result};
use cias_site::{escape_invisible, redact, region};
use toml_edit::{DocumentMut, Item, TableLike, Value};

use super::{ValueChange, changed_values};
use crate::formats::iso9660::IsoImage;
use crate::image::site_files;

/// Shown instead of a secret.
const SECRET_PLACEHOLDER: &str = "a secret";

/// The changed keys; none if one of the images has no site.
pub(crate) fn compare(before: &IsoImage, after: &IsoImage) -> Result<Vec<ValueChange>> {
    if [before, after]
        .iter()
        .any(|image| image.get(region::REGION_PATH).is_none())
    {
        return Ok(Vec::new());
    }

    let mut entries = changed_values(&site_entries(before)?, &site_entries(after)?);
    for change in &mut entries {
        if redact::is_secret_key(change.what.rsplit('.').next().unwrap_or_default()) {
            for value in [&mut change.before, &mut change.after]
                .into_iter()
                .flatten()
            {
                SECRET_PLACEHOLDER.clone_into(value);
            }
            if change.before.is_some() && change.after.is_some() {
                change.after = Some("another one".to_owned());
            }
        }
    }
    Ok(entries)
}

/// The keys of an image's site, as in `nodes.machine.1.mac`, with their values as they are written.
fn site_entries(image: &IsoImage) -> Result<Vec<(String, String)>> {
    let payload = region::decode(&site_files::read_region(image)?)?;
    // The whole error would show a line, and so perhaps a secret.
    let document = payload.site_toml.parse::<DocumentMut>();
    let document = document.ok().context("reading the site on the image")?;
    let mut entries = Vec::new();
    flatten_table("", document.as_table(), &mut entries);
    Ok(entries)
}

fn flatten_table(name: &str, table: &dyn TableLike, entries: &mut Vec<(String, String)>) {
    for (key, item) in table.iter() {
        let name = if name.is_empty() {
            key.to_owned()
        } else {
            format!("{name}.{key}")
        };
        flatten_item(&name, item, entries);
    }
}

fn flatten_item(name: &str, item: &Item, entries: &mut Vec<(String, String)>) {
    if let Some(inner) = item.as_table_like() {
        return flatten_table(name, inner, entries);
    }
    if let Some(tables) = item.as_array_of_tables() {
        for (at, inner) in tables.iter().enumerate() {
            flatten_table(&format!("{name}.{}", at + 1), inner, entries);
        }
    }
    if let Some(value) = item.as_value() {
        entries.push((name.to_owned(), format_value(value)));
    }
}

/// The value in one line, without the comments around it.
fn format_value(value: &Value) -> String {
    match value.as_array() {
        Some(list) => format!(
            "[{}]",
            list.iter().map(format_value).collect::<Vec<_>>().join(", ")
        ),
        None => escape_invisible(&value.clone().decorated("", "").to_string()),
    }
}
