//! Generates docs/reference/site.md and checks that it is up to date. `CIAS_WRITE_DOCS=1` rewrites
//! it.
//!
//! The keys and their allowed values come from the site file's parser, by provoking its findings.
//! All else comes from the keys' declarations.

use std::fmt::Write as _;
use std::net::Ipv4Addr;
use std::path::Path;

use cias_site::schema::{Effect, SITE_KEYS, SiteKey};

const HEAD: &str = "# site.toml

The site file holds the settings that all servers of one cluster share. `cias-builder init` writes it, and `cias-builder check` lists every mistake in it,
including unknown keys. In this minimal file, all other keys have their defaults:

```toml
schema = 1

[site]
domain = \"example.com\"
mail = \"admin@example.com\"
secrets_file = \"secrets.toml\"

[install]
accept_eula = true

[proxmox]
version = \"9\"
```

## Rules

**Secrets.** A file with secrets must have mode 0600, unless it is on a read-only mount. To let others read `site.toml`, move `site.root_password_hash`,
`[site.secrets]` and `notify.webhook` to `site.secrets_file`, as `init --secrets NAME` does. That file must be in the same directory, so that a site file
cannot make its reader open other files, but it may be a symbolic link.

**Format.** Both are regular files of at most 256 KiB, in UTF-8 or UTF-16. All addresses are IPv4. MAC addresses may have colons, dashes, dots or nothing
between their digits. Capital letters in the domain, the country and the servers' names become lower case.

**Releases.** A node refuses keys that are newer than its version of CIAS, so set them only after every node is upgraded.
Some further keys apply [only to Proxmox VE 3.2](../pve-3.2.md#keys).

## Values and changes

The tables use these words for a key's values, and for when a change by [`cias-builder apply`](../how-to/change-settings.md) takes effect.
Once the gateway appliance is set up, change its addresses in [`router.toml`](../gateway/reference.md).
";

/// The word that stands for each effect in the tables.
const EFFECT_WORDS: [(Effect, &str); 7] = [
    (Effect::AtOnce, "live"),
    (Effect::AtNextUse, "later"),
    (Effect::AfterReboot, "reboot"),
    (Effect::AtInstallation, "installation"),
    (Effect::AtJoin, "join"),
    (Effect::ByRotation, "rotation"),
    (Effect::Never, "never"),
];

/// Shorter words for what the parser says about many keys.
const SHORTER_VALUES: [(&str, &str); 8] = [
    ("a whole number from ", ""),
    ("true or false", "boolean"),
    ("an IPv4 address", "an address"),
    ("an IPv4 network", "a network"),
    ("a list, each item ", "list: "),
    ("text on one line, without blanks at its ends", "text"),
    ("one of: ", ""),
    (", as `cias-builder init` makes them", ""),
];

/// The kinds of values that several keys take: a word, and the parser's description.
const VALUE_KINDS: [(&str, &str); 6] = [
    (
        "a label",
        "lower-case letters (a to z), digits and inner hyphens, at most 63",
    ),
    (
        "a MAC address",
        "a MAC address of one station, such as 52:54:00:12:34:56",
    ),
    (
        "a NIC",
        "a name such as enp2s0, a driver such as igb, a MAC address such as 52:54:00:12:34:56 or a \
         PCI path such as 0000:02:00.0",
    ),
    (
        "a password hash",
        "a hash that begins with $6$ or $5$ (or $y$, for root on Proxmox VE 9): run `openssl \
         passwd -6` on your workstation, or `mkpasswd -m sha-512`",
    ),
    (
        "a relative path",
        "a path below the site file's directory, made of letters, digits, dots, hyphens and \
         underscores, such as hooks/setup.sh",
    ),
    (
        "a storage name",
        "a name such as nas-1: 2 to 60 letters, digits, dashes, dots and underscores, from a \
         letter to a letter or digit",
    ),
];

/// Begins the meaning of the keys that docs/pve-3.2.md describes instead.
const ONLY_ON_3_2: &str = "only on Proxmox VE 3.2";

/// A server's own rule for its system disk, which repeats the keys of the site's rule.
const MACHINE_DISK: &str = "nodes.machine.install.disk";

/// A table of the site file.
struct Section {
    path: String,
    is_array: bool,
    /// Each key's name, and a description of its allowed values.
    keys: Vec<(String, String)>,
}

/// What the parser says it wants at `path`, when `key = value` follows the table headers `tables`.
fn wanted(tables: &str, key: &str, path: &str, value: &str) -> Option<String> {
    let text = format!("schema = 1\n{tables}{key} = {value}\n");
    let findings = cias_site::from_text(&text).unwrap_err();
    findings
        .into_iter()
        .find(|finding| finding.key == path)
        .map(|finding| finding.wanted)
}

/// Describes the values of the key at `path`, whose type the parser describes as `kind`.
fn allowed_values(headers: &str, key: &str, path: &str, kind: String) -> String {
    // A value of the right type with invalid content gets a more exact description.
    let is_list = kind.contains("list");
    let invalid = if is_list {
        "[\"\\u0001\"]"
    } else {
        "\"\\u0001\""
    };
    let exact = wanted(headers, key, path, invalid)
        .filter(|text| !text.contains("merged into") && text.len() > 3);
    let mut text = match exact {
        Some(item) if is_list => format!("a list, each item {item}"),
        Some(exact) => exact,
        None => kind,
    };

    // The parser never sees this key, because the two files are merged before it runs.
    if path == "site.secrets_file" {
        "a file name without a directory".clone_into(&mut text);
    }
    if let Some(example) = SiteKey::find(path).and_then(|key| key.example) {
        let general = text.split(" such as ").next().unwrap();
        text = format!("{general} such as {example}");
    }
    text
}

/// Appends the table at `path` and all tables below it to `sections`.
fn collect_sections(headers: &str, path: &str, sections: &mut Vec<Section>) {
    let path_of = |key: &str| {
        if path.is_empty() {
            key.to_owned()
        } else {
            format!("{path}.{key}")
        }
    };

    // The finding for an unknown key lists all known ones.
    let all = wanted(headers, "qqqqqqqq", &path_of("qqqqqqqq"), "1").unwrap();
    let keys: Vec<&str> = all.strip_prefix("one of: ").unwrap().split(", ").collect();
    let index = sections.len();
    sections.push(Section {
        path: path.to_owned(),
        is_array: headers.ends_with("]]\n"),
        keys: Vec::new(),
    });

    for key in keys.into_iter().filter(|key| *key != "schema") {
        // No key takes a date, so the finding for one names the key's type.
        let path = path_of(key);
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
            collect_sections(&format!("{headers}{header}\n"), &path, sections);
        } else {
            let values = allowed_values(headers, key, &path, kind);
            sections[index].keys.push((key.to_owned(), values));
        }
    }
}

/// The parser's description of a key's values, in the words of the tables.
fn shorten(values: &str) -> String {
    let mut text = values.to_owned();
    for (word, description) in VALUE_KINDS {
        text = text.replace(description, word);
    }
    for (long, short) in SHORTER_VALUES {
        text = text.replace(long, short);
    }

    // A plain address needs no example.
    if let Some((start, example)) = text.split_once("an address such as ")
        && example.parse::<Ipv4Addr>().is_ok()
    {
        return format!("{start}an address");
    }
    text.replace('*', "\\*")
}

fn default_cell(key: &SiteKey) -> String {
    key.default
        .map_or(String::new(), |value| format!("`{value}`"))
}

fn change_cell(key: &SiteKey) -> String {
    let word = EFFECT_WORDS
        .iter()
        .find(|(effect, _)| *effect == key.effect);
    let effect = word.map_or(key.effect.describe(), |(_, word)| word);
    match key.caveat {
        Some(caveat) => format!("{effect}; {caveat}"),
        None => effect.to_owned(),
    }
}

/// Leaves the defaults out if there are none, and says a change that all keys share only once.
fn table(keys: &[(&SiteKey, &str)]) -> String {
    let has_defaults = keys.iter().any(|(key, _)| key.default.is_some());
    let first_change = change_cell(keys[0].0);
    let changes_differ = keys.iter().any(|(key, _)| change_cell(key) != first_change);
    let is_shown = [true, true, true, has_defaults, changes_differ];
    let shown_cells = |cells: [&str; 5], separator: &str| {
        let pairs = cells.into_iter().zip(is_shown);
        let cells: Vec<&str> = pairs.filter(|pair| pair.1).map(|pair| pair.0).collect();
        cells.join(separator)
    };

    let mut text = String::new();
    if !changes_differ {
        writeln!(text, "Change: {first_change}.\n").unwrap();
    }
    let header = ["key", "meaning", "value", "default", "change"];
    writeln!(text, "| {} |", shown_cells(header, " | ")).unwrap();
    writeln!(text, "|{}|", shown_cells(["---"; 5], "|")).unwrap();

    for (index, (key, values)) in keys.iter().enumerate() {
        let mut value = shorten(values);
        if let Some((earlier, _)) = keys[..index].iter().find(|(_, other)| other == values)
            && value.split(' ').count() > 6
        {
            value = format!("like `{}`", earlier.name());
        }

        let secrecy = if key.is_secret { " (secret)" } else { "" };
        let name = format!("`{}`{secrecy}", key.name());
        let (default, change) = (default_cell(key), change_cell(key));
        let cells = [&name, key.meaning, &value, &default, &change];
        writeln!(text, "| {} |", shown_cells(cells, " | ")).unwrap();
    }
    text
}

fn legend() -> String {
    let mut text = "\n| value | stands for |\n|---|---|\n".to_owned();
    text += "| list: | any number of these, in square brackets |\n";
    for (word, description) in VALUE_KINDS {
        writeln!(text, "| {word} | {description} |").unwrap();
    }

    text += "\n| change | takes effect |\n|---|---|\n";
    for (effect, word) in EFFECT_WORDS {
        writeln!(text, "| {word} | {} |", effect.describe()).unwrap();
    }
    text
}

fn assert_on_the_page_of_3_2(key: &SiteKey, values: &str) {
    let row = format!(
        "| `{}` | {} | {} |",
        key.path,
        shorten(values),
        default_cell(key)
    );
    assert!(
        include_str!("../../../docs/pve-3.2.md").contains(&row),
        "docs/pve-3.2.md lacks {row}"
    );
}

fn machine_disk_paragraph(keys: &[(&SiteKey, &str)]) -> String {
    let names: Vec<String> = keys
        .iter()
        .map(|(key, _)| format!("`{}`", key.name()))
        .collect();
    format!(
        "This server's own rule for its system disk, with these keys of [`[install.disk]`](#installdisk): {}.\n\
         It inherits none of them, not even `erase_data`. A change takes effect at the server's next installation.\n",
        names.join(", ")
    )
}

#[test]
fn the_reference_documents_every_key_that_the_parser_knows() {
    let mut sections = Vec::new();
    collect_sections("", "", &mut sections);
    let mut unread: Vec<&SiteKey> = SITE_KEYS.iter().collect();

    let mut text = HEAD.to_owned() + &legend();
    for Section {
        path,
        is_array,
        keys,
    } in &sections
    {
        if path.is_empty() || keys.is_empty() {
            continue;
        }
        let header = if *is_array {
            format!("[[{path}]]")
        } else {
            format!("[{path}]")
        };

        let mut declared = Vec::new();
        for (key, values) in keys {
            let path = format!("{path}.{key}");
            let index = unread.iter().position(|key| key.path == path);
            let index = index.unwrap_or_else(|| panic!("{path} is read without `declare`"));
            let key = unread.remove(index);
            if key.meaning.starts_with(ONLY_ON_3_2) {
                assert_on_the_page_of_3_2(key, values);
            } else {
                declared.push((key, values.as_str()));
            }
        }
        if declared.is_empty() {
            continue;
        }

        write!(text, "\n## `{header}`\n\n").unwrap();
        text += &if path == MACHINE_DISK {
            machine_disk_paragraph(&declared)
        } else {
            table(&declared)
        };
    }
    assert!(unread.is_empty(), "the parser does not know {unread:?}");

    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/site.md");
    if std::env::var_os("CIAS_WRITE_DOCS").is_some() {
        std::fs::write(&file, &text).unwrap();
    }
    let found = std::fs::read_to_string(&file).unwrap_or_default();
    assert!(
        found == text,
        "docs/reference/site.md is out of date: run CIAS_WRITE_DOCS=1 cargo test -p cias-firstboot"
    );
}
