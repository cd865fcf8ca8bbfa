//! The keys in which the sites on two built images differ. Of secrets only that they differ is said.

use super::{Change, changes};
use crate::embedded;
use crate::iso9660::Image;
use anyhow::{Context, Result};
use cias_firstboot::diagnostics;
use cias_firstboot::site::{region, visible};
use toml_edit::{DocumentMut, Item, TableLike, Value};

/// Stands for a secret.
const HIDDEN: &str = "a secret";

/// What differs; nothing if one of the images has no site.
pub fn compare(before: &Image, after: &Image) -> Result<Vec<Change>> {
    if [before, after]
        .iter()
        .any(|image| image.get(region::PATH).is_none())
    {
        return Ok(Vec::new());
    }
    let mut found = changes(&keys(before)?, &keys(after)?);
    for change in &mut found {
        if diagnostics::is_secret(change.what.rsplit('.').next().unwrap_or_default()) {
            for value in [&mut change.before, &mut change.after]
                .into_iter()
                .flatten()
            {
                HIDDEN.clone_into(value);
            }
            if change.before.is_some() && change.after.is_some() {
                change.after = Some("another one".to_owned());
            }
        }
    }
    Ok(found)
}

/// The keys of an image's site, as in `nodes.machine.1.mac`, with their values as they are written.
fn keys(image: &Image) -> Result<Vec<(String, String)>> {
    let payload = region::decode(&embedded::region(image)?)?;
    // The whole error would show a line, and so perhaps a secret.
    let document = payload.site_toml.parse::<DocumentMut>();
    let document = document.ok().context("reading the site on the image")?;
    let mut found = Vec::new();
    table("", document.as_table(), &mut found);
    Ok(found)
}

fn table(name: &str, table: &dyn TableLike, found: &mut Vec<(String, String)>) {
    for (key, item) in table.iter() {
        let name = if name.is_empty() {
            key.to_owned()
        } else {
            format!("{name}.{key}")
        };
        put(&name, item, found);
    }
}

fn put(name: &str, item: &Item, found: &mut Vec<(String, String)>) {
    if let Some(inner) = item.as_table_like() {
        return table(name, inner, found);
    }
    if let Some(tables) = item.as_array_of_tables() {
        for (at, inner) in tables.iter().enumerate() {
            table(&format!("{name}.{}", at + 1), inner, found);
        }
    }
    if let Some(value) = item.as_value() {
        found.push((name.to_owned(), plain(value)));
    }
}

/// The value in one line, without the comments around it.
fn plain(value: &Value) -> String {
    match value.as_array() {
        Some(list) => format!(
            "[{}]",
            list.iter().map(plain).collect::<Vec<_>>().join(", ")
        ),
        None => visible(&value.clone().decorated("", "").to_string()),
    }
}
