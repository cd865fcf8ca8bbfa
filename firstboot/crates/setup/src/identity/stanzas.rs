//! Carries the difference between two of our ifupdown files over to one that an administrator or
//! the web interface has rewritten. No I/O.

use std::ops::Range;

use super::interfaces::has_use_for;

/// A line that begins with one of these ends the stanza before it.
const STANZA_KEYWORDS: [&str; 5] = ["iface", "auto", "allow-", "source", "mapping"];

/// The options that list the interfaces of a bond or a bridge.
const MEMBER_OPTIONS: [&str; 3] = ["slaves", "bond-slaves", "bridge-ports"];

/// An interface in one of our files.
#[derive(Default)]
struct Stanza<'a> {
    name: &'a str,
    /// Our files bring up everything else by an `auto` line.
    is_nic: bool,
    is_static: bool,
    options: Vec<&'a str>,
}

/// Returns `text` with the interfaces and options that `after` adds to `before`, changes or lacks.
/// All else stays, and the result does not change if this is repeated. An error names what the
/// administrator would lose, in `text` or in the files that it has `included`.
pub(super) fn carry_over(
    text: &str,
    included: &str,
    before: &str,
    after: &str,
) -> Result<String, String> {
    let changed = if text == before {
        after.to_owned()
    } else {
        merge(text, before, after)
    };

    let all_changed = format!("{changed}\n{included}");
    let all = text.lines().chain(included.lines());
    let all: Vec<String> = all.map(str::to_owned).collect();
    let stanza_of = |name: &str| find(&all, name).map_or_default(|range| &all[range]);
    let is_own_address = |line: &String| {
        words(line).starts_with(&["address"]) && before.lines().all(|it| words(it) != words(line))
    };
    for name in removed(before, after) {
        if has_use_for(&all_changed, name) || stanza_of(name).iter().any(is_own_address) {
            return Err(format!("your settings need {name}, which would be removed"));
        }
    }
    let (before, after) = (parse(before), parse(after));
    let is_nic = |name: &str| after.iter().any(|it| it.name == name && it.is_nic);
    for new in after.iter().filter(|it| !it.is_nic) {
        let name = new.name;
        let old = before.iter().find(|old| old.name == name);
        let found = stanza_of(name);
        let has_option = |option: &&str| found.iter().any(|line| words(line) == words(option));
        if old.is_none() && !found.is_empty() && !new.options.iter().all(has_option) {
            return Err(format!("you have made a {name} of your own"));
        }

        let old_members = old.map_or_default(|old| members(&old.options));
        let mut joining = members(&new.options);
        if joining == old_members {
            continue;
        }
        joining.retain(|member| !members(found).contains(member));
        for member in joining {
            if old_members.contains(&member) || count_uses(&all_changed, member, is_nic(member)) > 1
            {
                return Err(format!(
                    "{name} would get {member}, which you have taken out of it or use otherwise"
                ));
            }
        }
    }
    Ok(changed)
}

/// The interfaces that only `before` has. NICs stay, because an administrator may use them.
pub(super) fn removed<'a>(before: &'a str, after: &str) -> Vec<&'a str> {
    let after = parse(after);
    let mut gone = parse(before);
    gone.retain(|old| !old.is_nic && after.iter().all(|new| new.name != old.name));
    gone.iter().map(|old| old.name).collect()
}

/// The interfaces that these lines put into a bond or a bridge.
fn members(lines: &[impl AsRef<str>]) -> Vec<&str> {
    let lines = lines.iter().map(AsRef::as_ref);
    let lists = lines.filter(|line| MEMBER_OPTIONS.contains(&option_name(line).as_str()));
    let names = lists.flat_map(|line| line.split_whitespace().skip(1));
    names.collect()
}

/// A bond may have VLANs beside its bridge, but a NIC in a bond serves nothing else. The web
/// interface gives each such NIC an `auto` line.
fn count_uses(text: &str, name: &str, is_nic: bool) -> usize {
    let is_use = |line: &&str| {
        members(&[*line]).contains(&name)
            || (is_nic && !line.starts_with("auto") && has_use_for(line, name))
    };
    text.lines().filter(is_use).count()
}

fn merge(text: &str, before: &str, after: &str) -> String {
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    for name in removed(before, after) {
        if let Some(range) = find(&lines, name) {
            lines.drain(range);
        }
        lines.retain(|line| words(line) != ["auto", name]);
    }

    let before = parse(before);
    for new in &parse(after) {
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
                is_nic: text.lines().all(|line| words(line) != ["auto", name]),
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

/// Adds an interface without options, unless it exists.
fn add(lines: &mut Vec<String>, new: &Stanza) {
    if find(lines, new.name).is_some() {
        return;
    }
    lines.push(String::new());
    if !new.is_nic {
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

    fn carried(text: &str, before: &str, after: &str) -> String {
        carry_over(text, "", before, after).unwrap()
    }

    /// One of our files, with these NICs in the bond.
    fn bonding(nics: &str) -> String {
        let stanzas = nics
            .split(' ')
            .map(|nic| ["iface ", nic, " inet manual\n"].concat());
        let stanzas: String = stanzas.collect();
        format!("{stanzas}auto bond0\niface bond0 inet manual\n\tbond-slaves {nics}\n")
    }

    fn bridge(name: &str, port: &str) -> String {
        format!("auto {name}\niface {name} inet manual\n\tbridge-ports {port}\n")
    }

    #[test]
    fn an_excluded_nic_keeps_what_the_administrator_has_given_it() {
        let own = "auto eth1\niface eth1 inet manual\n\tpost-up ethtool -s eth1 wol g\n";
        let before = bonding("eth0 eth1");
        let text = before.replace("iface eth1 inet manual\n", own);
        let changed = carried(&text, &before, &bonding("eth0"));
        assert!(
            changed.contains(own) && changed.ends_with("slaves eth0\n"),
            "{changed}"
        );
    }

    #[test]
    fn what_the_administrator_uses_is_neither_taken_nor_removed() {
        let (one, two) = (bonding("eth0"), bonding("eth0 eth1"));
        let with_bridge = one.clone() + &bridge("vmbr1", "bond0.5");
        for (own, before, after, wanted) in [
            (
                bridge("vmbr1", "none"),
                &one,
                &with_bridge,
                "a vmbr1 of your own",
            ),
            (
                bridge("lab", "bond0.5"),
                &one,
                &with_bridge,
                "vmbr1 would get bond0.5",
            ),
            (bridge("lab", "eth1"), &one, &two, "bond0 would get eth1"),
            (
                "iface eth1 inet dhcp\n".into(),
                &one,
                &two,
                "bond0 would get eth1",
            ),
            (
                "iface vmbr1.7 inet dhcp\n".into(),
                &with_bridge,
                &one,
                "need vmbr1",
            ),
        ] {
            for (text, included) in [(before.clone() + &own, ""), (before.clone(), own.as_str())] {
                let error = carry_over(&text, included, before, after).unwrap_err();
                assert!(error.contains(wanted), "{own}: {error}");
            }
        }

        let with_address = with_bridge.clone() + "\taddress 192.0.2.1/24\n";
        let error = carry_over(&with_address, "", &with_bridge, &one).unwrap_err();
        assert!(error.contains("need vmbr1"), "{error}");

        // The administrator has taken eth1 out, and the site now excludes another NIC.
        let three = bonding("eth0 eth1 eth2");
        let error = carry_over(&bonding("eth0 eth2"), "", &three, &two).unwrap_err();
        assert!(error.contains("bond0 would get eth1"), "{error}");
    }

    #[test]
    fn a_nic_moves_from_one_of_our_bonds_to_another() {
        let before = bonding("eth0 eth1");
        let after = bonding("eth0") + &bonding("eth1").replace("bond0", "bond1");
        let changed = carried(&format!("auto eth1\n{before}"), &before, &after);
        assert!(
            changed.ends_with("iface bond1 inet manual\n\tbond-slaves eth1\n"),
            "{changed}"
        );
        assert_eq!(carried(&changed, &before, &after), changed);
    }

    #[test]
    fn only_the_difference_reaches_an_edited_file() {
        let changed = carried(EDITED, BEFORE, AFTER);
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
        assert_eq!(carried(&changed, BEFORE, AFTER), changed);
    }

    #[test]
    fn the_way_back_takes_out_only_what_was_added() {
        let undone = carried(&carried(EDITED, BEFORE, AFTER), AFTER, BEFORE);
        for gone in ["9000", "bond1", "802.3ad"] {
            assert!(!undone.contains(gone), "{gone} in {undone}");
        }
        for kept in ["tso off", "10.0.0.9", "vmbr7", "fd00::1", "auto vmbr30"] {
            assert!(undone.contains(kept), "no {kept} in {undone}");
        }
    }

    #[test]
    fn an_unedited_file_becomes_the_new_one() {
        assert_eq!(carried(BEFORE, BEFORE, AFTER), AFTER);
        assert_eq!(carried(AFTER, BEFORE, AFTER), AFTER);
    }
}
