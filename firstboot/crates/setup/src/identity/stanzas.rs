//! Carries the difference between two of our ifupdown files over to one that an administrator or
//! the web interface has rewritten. No I/O.

use std::ops::Range;

/// A line that begins with one of these ends the stanza before it.
const STANZA_KEYWORDS: [&str; 5] = ["iface", "auto", "allow-", "source", "mapping"];

/// An interface in one of our files.
#[derive(Default, PartialEq)]
struct Stanza<'a> {
    name: &'a str,
    is_automatic: bool,
    is_static: bool,
    options: Vec<&'a str>,
}

/// Returns `text` with the interfaces and options that `after` adds to `before`, changes or lacks.
/// All else stays, and the result does not change if this is repeated.
pub(super) fn carry_over(text: &str, before: &str, after: &str) -> String {
    if text == before {
        return after.to_owned();
    }
    let (before, after) = (parse(before), parse(after));
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();

    for old in &before {
        if after.iter().all(|new| new.name != old.name) {
            remove(&mut lines, old.name);
        }
    }
    for new in &after {
        let old = before.iter().find(|old| old.name == new.name);
        if old.is_none() {
            add(&mut lines, new);
        }
        update(&mut lines, old.unwrap_or(&Stanza::default()), new);
    }
    lines.join("\n") + "\n"
}

fn parse(text: &str) -> Vec<Stanza<'_>> {
    let mut stanzas = Vec::new();
    for line in text.lines() {
        if let ["iface", name, "inet", method] = words(line)[..] {
            stanzas.push(Stanza {
                name,
                is_automatic: text.lines().any(|line| words(line) == ["auto", name]),
                is_static: method == "static",
                options: Vec::new(),
            });
        } else if let Some(stanza) = stanzas.last_mut().filter(|_| line.starts_with('\t')) {
            stanza.options.push(line);
        }
    }
    stanzas
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// The lines from the `iface` of the interface `name` to its last option.
fn find(lines: &[String], name: &str) -> Option<Range<usize>> {
    let is_head = |line: &String| words(line).starts_with(&["iface", name, "inet"]);
    let start = lines.iter().position(is_head)?;

    let mut end = start + 1;
    for (index, line) in lines.iter().enumerate().skip(end) {
        let line = line.trim_start();
        if STANZA_KEYWORDS.iter().any(|word| line.starts_with(word)) {
            break;
        }
        if !line.is_empty() && !line.starts_with('#') {
            end = index + 1;
        }
    }
    Some(start..end)
}

fn remove(lines: &mut Vec<String>, name: &str) {
    if let Some(range) = find(lines, name) {
        lines.drain(range);
    }
    lines.retain(|line| words(line) != ["auto", name]);
}

/// Adds an interface without options, unless the administrator has made one of that name.
fn add(lines: &mut Vec<String>, new: &Stanza) {
    if find(lines, new.name).is_some() {
        return;
    }
    lines.push(String::new());
    if new.is_automatic {
        lines.push(format!("auto {}", new.name));
    }
    lines.push(format!("iface {} inet manual", new.name));
}

/// An interface that the administrator has removed stays so.
fn update(lines: &mut Vec<String>, old: &Stanza, new: &Stanza) {
    let Some(range) = find(lines, new.name) else {
        return;
    };
    let mut stanza = lines[range.clone()].to_vec();
    if old.is_static != new.is_static {
        let method = if new.is_static { "static" } else { "manual" };
        stanza[0] = format!("iface {} inet {method}", new.name);
    }

    let lost = old.options.iter().filter(|it| !new.options.contains(it));
    let added = new.options.iter().filter(|it| !old.options.contains(it));
    for option in lost.chain(added.clone()) {
        stanza.retain(|line| option_name(line) != option_name(option));
    }
    stanza.extend(added.map(ToString::to_string));
    lines.splice(range, stanza);
}

/// What identifies an option. That is the whole line where a stanza may have several of the kind.
fn option_name(line: &str) -> String {
    match words(line)[..] {
        ["address" | "pre-up" | "post-up", ..] | [] => words(line).join(" "),
        [name, ..] => name.replace('_', "-"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEFORE: &str = "auto bond0\niface bond0 inet manual\n\tbond-mode active-backup\n\n\
        auto vmbr0\niface vmbr0 inet static\n\taddress 10.0.0.1/8\n\tgateway 10.0.0.254\n\n\
        auto vmbr30\niface vmbr30 inet manual\n\tbridge-ports bond0.30\n";

    const AFTER: &str = "auto bond0\niface bond0 inet manual\n\tbond-mode 802.3ad\n\
        \tpost-up ip link set dev bond0 mtu 9000\n\n\
        auto vmbr0\niface vmbr0 inet static\n\taddress 10.0.0.1/8\n\tgateway 10.0.0.254\n\tmtu 9000\n\n\
        iface eth2 inet manual\n\n\
        auto bond1\niface bond1 inet static\n\taddress 172.16.0.1/16\n";

    /// With another gateway, further options, a bridge, and an IPv6 stanza.
    const EDITED: &str = "# network interface settings\n\
        auto bond0\niface bond0 inet manual\n    bond_mode  active-backup\n    post-up ethtool -K bond0 tso off\n#uplink\n\n\
        iface vmbr0 inet6 static\n\taddress fd00::1/64\n\n\
        auto vmbr0\niface vmbr0 inet static\n\taddress 10.0.0.1/8\n\tgateway 10.0.0.9\n\n\
        auto vmbr30\niface vmbr30 inet manual\n\tbridge-ports bond0.30\n\n\
        auto vmbr7\niface vmbr7 inet manual\n\tbridge-ports none\n";

    #[test]
    fn only_the_difference_reaches_an_edited_file() {
        let changed = carry_over(EDITED, BEFORE, AFTER);
        assert_eq!(
            changed,
            "# network interface settings\n\
             auto bond0\niface bond0 inet manual\n    post-up ethtool -K bond0 tso off\n\tbond-mode 802.3ad\n\
             \tpost-up ip link set dev bond0 mtu 9000\n#uplink\n\n\
             iface vmbr0 inet6 static\n\taddress fd00::1/64\n\n\
             auto vmbr0\niface vmbr0 inet static\n\taddress 10.0.0.1/8\n\tgateway 10.0.0.9\n\tmtu 9000\n\n\n\
             auto vmbr7\niface vmbr7 inet manual\n\tbridge-ports none\n\n\
             iface eth2 inet manual\n\n\
             auto bond1\niface bond1 inet static\n\taddress 172.16.0.1/16\n"
        );
        assert_eq!(carry_over(&changed, BEFORE, AFTER), changed);
    }

    #[test]
    fn the_way_back_takes_out_only_what_was_added() {
        let undone = carry_over(&carry_over(EDITED, BEFORE, AFTER), AFTER, BEFORE);
        for gone in ["9000", "bond1", "eth2", "802.3ad"] {
            assert!(!undone.contains(gone), "{gone} in {undone}");
        }
        for kept in ["tso off", "10.0.0.9", "vmbr7", "fd00::1", "auto vmbr30"] {
            assert!(undone.contains(kept), "no {kept} in {undone}");
        }
    }

    #[test]
    fn an_unedited_file_becomes_the_new_one() {
        assert_eq!(carry_over(BEFORE, BEFORE, AFTER), AFTER);
        assert_eq!(carry_over(AFTER, BEFORE, AFTER), AFTER);
    }
}
