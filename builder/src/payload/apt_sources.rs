//! Finds Debian's mirror in apt's lists of sources, in both formats of sources.list(5).

use crate::formats::deb::control::parse;

/// The first mirror in the file `name` that serves the component `main` of `suite`.
pub(crate) fn find_mirror(name: &str, text: &str, suite: &str) -> Option<String> {
    match name.rsplit_once('.')?.1 {
        "list" => text.lines().find_map(|line| mirror_in_line(line, suite)),
        "sources" => mirror_in_stanzas(text, suite),
        _ => None,
    }
}

/// Reads `deb [OPTIONS] URI SUITE COMPONENT...`.
fn mirror_in_line(line: &str, suite: &str) -> Option<String> {
    let line = line.split('#').next()?.trim();
    let (kind, rest) = line.split_once(char::is_whitespace)?;
    let rest = match rest.trim_start().strip_prefix('[') {
        Some(options) => options.split_once(']')?.1,
        None => rest,
    };

    let mut words = rest.split_whitespace();
    let uri = words.next()?;
    let is_wanted = kind == "deb" && words.next()? == suite && words.any(|word| word == "main");
    is_wanted.then(|| uri.to_owned())
}

fn mirror_in_stanzas(text: &str, suite: &str) -> Option<String> {
    let lines: Vec<&str> = text.lines().filter(|line| !line.starts_with('#')).collect();
    parse(&lines.join("\n")).iter().find_map(|stanza| {
        let has = |field, wanted| {
            stanza
                .field(field)
                .split_whitespace()
                .any(|word| word == wanted)
        };
        let is_enabled = !has("Enabled", "no") && !has("Enabled", "false");
        let is_wanted = has("Types", "deb") && has("Suites", suite) && has("Components", "main");
        let uri = stanza.field("URIs").split_whitespace().next()?;
        (is_enabled && is_wanted).then(|| uri.to_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_active_source_of_debians_main_component_is_a_mirror() {
        let lines = "# deb http://a.example trixie main\ndeb-src http://b.example trixie main\n\
                     deb http://c.example trixie pve-enterprise\ndeb http://d.example trixie-security main\n\
                     deb [arch=amd64 signed-by=/k] http://right.example trixie contrib main # x\n";
        let stanzas = "Types: deb\nURIs: http://a.example\nSuites: trixie\nComponents: main\nEnabled: no\n\n\
                       Types: deb\nURIs: http://b.example\nSuites: trixie\nComponents: pve-enterprise\n\n\
                       Types: deb deb-src\n# URIs: http://c.example\nURIs: http://right.example\n\
                       Suites: trixie-updates trixie\nComponents: main contrib\n";
        for (name, text) in [("sources.list", lines), ("debian.sources", stanzas)] {
            let found = find_mirror(name, text, "trixie");
            assert_eq!(found.as_deref(), Some("http://right.example"), "{name}");
            assert_eq!(find_mirror(name, text, "forky"), None);
            assert_eq!(find_mirror(&format!("{name}.bak"), text, "trixie"), None);
        }
    }
}
