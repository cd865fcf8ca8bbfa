//! Edits the text of a template, and keeps its comments and layout.

use toml_edit::Value;

/// Begins the line that explains the marks of defaults and examples.
const LEGEND_START: &str = "# A key after ";

/// The sections to which users most often add a key.
const ALWAYS_KEPT_SECTIONS: [&str; 3] = ["[network]", "[role]", "[power]"];

/// Replaces the comment with the default of `key` by `line`, unless `line` is that default.
pub(crate) fn set_unless_default(site: &str, key: &str, line: &str) -> String {
    if site.lines().any(|old| old.strip_prefix("# ") == Some(line)) {
        return site.to_owned();
    }
    replace_line(site, &format!("# {key} = "), line)
}

/// Sets `key` in place of its line, its default or its example, or else at the top of `section`. A
/// default value stays a comment.
pub(crate) fn set_in_section(
    site: &str,
    section: &str,
    key: &str,
    value: impl Into<Value>,
) -> String {
    let header = format!("\n[{section}]\n");
    let line = format!("{key} = {}", value.into());
    let Some((head, rest)) = site.split_once(&header) else {
        return [site, &header, &line, "\n"].concat();
    };

    let (body, tail) = rest.split_at(rest.find("\n[").unwrap_or(rest.len()));
    let mut lines: Vec<&str> = body.split('\n').collect();
    match lines.iter().position(|old| key_of(old) == Some(key)) {
        Some(index) if lines[index].strip_prefix("# ") == Some(&line) => {}
        Some(index) => lines[index] = &line,
        None => lines.insert(0, &line),
    }
    [head, &header, &lines.join("\n"), tail].concat()
}

/// The key that `line` sets, or shows with its default or an example.
fn key_of(line: &str) -> Option<&str> {
    let (key, _) = line.trim_start_matches(['#', '~', ' ']).split_once(" = ")?;
    (!key.contains(' ')).then_some(key)
}

/// Leaves out the defaults and examples with their comments, and the sections that are then empty.
pub(crate) fn shorten(site: &str) -> String {
    let mut kept = Vec::new();
    let mut header = None;
    let mut comments = Vec::new();
    for line in site.lines().filter(|line| !line.starts_with(LEGEND_START)) {
        if line.starts_with('[') {
            comments.clear();
            header = Some(line);
            if ALWAYS_KEPT_SECTIONS.contains(&line) {
                kept.extend(["", line]);
                header = None;
            }
        } else if line.starts_with("# ") && key_of(line).is_none() {
            comments.push(line);
        } else if line.starts_with('#') || line.is_empty() {
            comments.clear();
        } else {
            if let Some(header) = header.take() {
                kept.extend(["", header]);
            }
            kept.append(&mut comments);
            kept.push(line);
        }
    }
    kept.join("\n") + "\n"
}

/// Removes each line that begins with one of `starts`.
pub(crate) fn remove_lines(text: &str, starts: &[&str]) -> String {
    text.split_inclusive('\n')
        .filter(|line| !starts.iter().any(|start| line.starts_with(start)))
        .collect()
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
