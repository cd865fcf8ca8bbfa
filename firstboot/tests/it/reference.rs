//! docs/site.md: every key that the reader of site files knows, with what it wants, asked of the reader itself; the defaults
//! come from the file that `cias-builder init` writes. `CIAS_WRITE_DOCS=1` writes it anew.
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;

const HEAD: &str = "# site.toml

Everything that the servers of one cluster share. `cias-builder init` writes the file. `cias-builder check` names everything that is wrong with it, with
line and column. Unknown keys are errors.

A short file, in which all other keys have their defaults:

```toml
schema = 1

[site]
domain = \"example.com\"
mail = \"admin@example.com\"
secrets_file = \"secrets.toml\"

[install]
accept_eula = true
```

## Rules

**Secrets.** A file with secrets must have the mode 0600. To let others read `site.toml`, name a second file by `site.secrets_file` (`init --secrets NAME`
does). It holds `site.root_password_hash`, `[site.secrets]` and, if there is one, `notify.webhook`. It must be in the same folder, so that no site file makes
its reader open something elsewhere; a link of that name may lead to where secrets are kept.

**Format.** Both are plain files of at most 256 KiB, in UTF-8 or UTF-16, with the line ends of any system. `check` names characters that an editor puts in the
place of plain ones, such as curly quotes and no-break spaces, and says what to type. What it says shows no secrets, and no character that controls a terminal.

**Network.** For a LAN other than 10.0.0.0/8 set `network.lan` first. `check` then names every key that has to change with it, with values that fit together.

**Spelling.** MAC addresses may have colons, dashes, dots or nothing between their digits; domain and country may have capital letters. The time zone is any of
the image's `zone.tab`, whatever the country, or `Etc/UTC`.

**Releases.** A node of 0.1.0 refuses the keys marked \"since 0.2.0\". Set them only after every node is upgraded; until then `cias site apply` stops before it
changes anything.

**Warnings.** Some things are allowed and may still not be meant: a bond mode that is not known to carry cluster traffic, `enrol.mode = \"list\"` without a
server that could join, an `install.disk` that cannot choose between two disks, and more than 128 entries in `nodes.machine`.

## Keys

`CIAS_WRITE_DOCS=1 cargo test -p cias-firstboot` writes this page from the program that reads the file.
";

/// The defaults that stand in the comments of the file that `init` writes.
fn defaults() -> BTreeMap<String, String> {
    let mut defaults = BTreeMap::new();
    let mut table = String::new();
    for line in include_str!("../../../overlay/templates/site.toml").lines() {
        let line = line.strip_prefix("@secrets@").unwrap_or(line);
        if let Some(name) = line.strip_prefix("[") {
            table = format!("{}.", name.trim_end_matches(']'));
        } else if let Some((key, value)) = line
            .strip_prefix("# ")
            .and_then(|rest| rest.split_once(" = "))
        {
            defaults.insert(format!("{table}{key}"), value.to_owned());
        }
    }
    defaults
}

fn meanings() -> BTreeMap<&'static str, &'static str> {
    include_str!("../support/meanings.txt")
        .lines()
        .map(|line| line.split_once(" | ").unwrap())
        .collect()
}

/// What the reader wants at `path`, when `value` stands there; `tables` are the headers in front of it.
fn wanted(tables: &str, key: &str, path: &str, value: &str) -> Option<String> {
    let text = format!("schema = 1\n{tables}{key} = {value}\n");
    let findings = cias_site::from_text(&text).unwrap_err();
    findings
        .into_iter()
        .find(|finding| finding.key == path)
        .map(|finding| finding.wanted)
}

fn walk(headers: &str, path: &str, rows: &mut Vec<(String, Vec<(String, String)>)>) {
    let inner = |key: &str| {
        if path.is_empty() {
            key.to_owned()
        } else {
            format!("{path}.{key}")
        }
    };
    let all = wanted(headers, "qqqqqqqq", &inner("qqqqqqqq"), "1").unwrap();
    let keys: Vec<&str> = all.strip_prefix("one of: ").unwrap().split(", ").collect();
    let at = rows.len();
    rows.push((path.to_owned(), Vec::new()));
    for key in keys.into_iter().filter(|key| *key != "schema") {
        let path = inner(key);
        let kind = wanted(headers, key, &path, "2026-11-23")
            .unwrap_or_else(|| panic!("{path} takes a date"));
        let table = kind
            .strip_prefix("a table: [")
            .map(|rest| format!("[{rest}"));
        let tables = kind
            .strip_prefix("tables: [[")
            .map(|rest| format!("[[{rest}"));
        if let Some(header) = table.or(tables) {
            // Below an array of tables a header belongs to its last table.
            walk(&format!("{headers}{header}\n"), &path, rows);
            continue;
        }
        let bad = if kind.contains("list") {
            "[\"\\u0001\"]"
        } else {
            "\"\\u0001\""
        };
        let narrow = wanted(headers, key, &path, bad).filter(|text| !text.contains("merged into"));
        let text = narrow.filter(|text| text.len() > 3).unwrap_or(kind);
        rows[at].1.push((key.to_owned(), text));
    }
}

#[test]
fn the_reference_names_every_key_that_the_reader_knows() {
    let mut tables = Vec::new();
    walk("", "", &mut tables);
    let defaults = defaults();
    let mut meanings = meanings();
    let mut text = HEAD.to_owned();
    for (path, rows) in tables
        .iter()
        .filter(|(path, rows)| !path.is_empty() && !rows.is_empty())
    {
        let header = if path == "nas" || path == "nodes.machine" {
            format!("[[{path}]]")
        } else {
            format!("[{path}]")
        };
        write!(
            text,
            "\n## `{header}`\n\n| key | meaning | wanted | default |\n|---|---|---|---|\n"
        )
        .unwrap();
        for (key, wanted) in rows {
            let path = format!("{path}.{key}");
            let meaning = meanings
                .remove(path.as_str())
                .unwrap_or_else(|| panic!("{path} has no line in tests/support/meanings.txt"));
            let wanted = if key == "secrets_file" {
                "the name of a file in the same folder, without a folder before it"
            } else {
                wanted
            };
            let default = defaults
                .get(&path)
                .map_or(String::new(), |value| format!("`{value}`"));
            writeln!(
                text,
                "| `{key}` | {meaning} | {} | {default} |",
                wanted.replace('*', "\\*")
            )
            .unwrap();
        }
    }
    assert!(
        meanings.is_empty(),
        "the reader does not know {:?}",
        meanings.keys()
    );
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/site.md");
    if std::env::var_os("CIAS_WRITE_DOCS").is_some() {
        std::fs::write(&file, &text).unwrap();
    }
    let found = std::fs::read_to_string(&file).unwrap_or_default();
    let way_out =
        "docs/site.md is not what the reader says: CIAS_WRITE_DOCS=1 cargo test -p cias-firstboot";
    assert!(found == text, "{way_out}");
}
