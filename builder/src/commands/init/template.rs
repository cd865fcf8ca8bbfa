//! Edits the text of a template, and keeps its comments and layout.

use toml_edit::Value;

/// Replaces the comment with the default of `key` by `line`, unless `line` is that default.
pub(crate) fn set_unless_default(site: &str, key: &str, line: &str) -> String {
    if site.lines().any(|old| old.strip_prefix("# ") == Some(line)) {
        return site.to_owned();
    }
    replace_line(site, &format!("# {key} = "), line)
}

/// As [`set_unless_default`], for a key whose name other sections have too.
pub(crate) fn set_in_section(
    site: &str,
    section: &str,
    key: &str,
    value: impl Into<Value>,
) -> String {
    let header = format!("\n[{section}]\n");
    let Some((head, rest)) = site.split_once(&header) else {
        return site.to_owned();
    };
    let (body, tail) = rest.split_at(rest.find("\n[").unwrap_or(rest.len()));
    let body = set_unless_default(body, key, &format!("{key} = {}", value.into()));
    [head, &header, &body, tail].concat()
}

/// Replaces the first line that begins with `start`.
pub(crate) fn replace_line(text: &str, start: &str, line: &str) -> String {
    match text.lines().find(|old| old.starts_with(start)) {
        Some(old) => text.replacen(old, line, 1),
        None => text.to_owned(),
    }
}

/// Fills in a template in one pass, so that a value that looks like a placeholder stays as it is.
pub(crate) fn fill_template(template: &str, values: &[(&str, &str)]) -> String {
    let mut text = String::new();
    let mut rest = template;
    loop {
        let found = values.iter().filter_map(|(name, value)| {
            let mark = format!("@{name}@");
            Some((rest.find(&mark)?, mark.len(), value))
        });
        let Some((at, length, value)) = found.min() else {
            return text + rest;
        };
        text += &[&rest[..at], value].concat();
        rest = &rest[at + length..];
    }
}
