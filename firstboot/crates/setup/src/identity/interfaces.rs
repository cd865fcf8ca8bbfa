//! Replaces NICs in an ifupdown file that an administrator may have edited.

use std::collections::BTreeMap;

pub(crate) use cias_host::interfaces::INTERFACES_FILE;

/// Holds the changes from the web interface until they are applied.
pub(crate) const PENDING_INTERFACES_FILE: &str = "/etc/network/interfaces.new";

/// The keywords of the line that lists a bond's NICs.
const BOND_MEMBER_KEYWORDS: [&str; 3] = ["slaves", "bond-slaves", "bond_slaves"];

/// Returns `text` with the bond's missing NICs replaced by those that exist now. `fresh` is the
/// file as it would be generated today.
///
/// Everything else stays, and a NIC that the file uses for something else is not taken. If
/// `all_new`, surplus NICs join the bond too, since nobody can tell where the cables are. Otherwise
/// the NICs in `unused`, which exist but are not used, do not count as missing.
pub(crate) fn replace_bond_nics(text: &str, fresh: &str, unused: &[&str], all_new: bool) -> String {
    let present = bond_nics(fresh).unwrap_or_default();
    // The web interface writes a manual stanza for every NIC, even for one that has no use.
    let uses_nic = |line: &str, name: &str| {
        mentions_nic(line, name) && !(all_new && is_manual_stanza(line, name))
    };
    let Some((bond_line, old_nics)) = find_bond(text) else {
        // Without a bond there is nothing to replace, and an administrator's own setup may well
        // work.
        let keep_file = !all_new
            || present
                .iter()
                .any(|name| text.lines().any(|line| uses_nic(line, name)));
        return if keep_file { text } else { fresh }.to_owned();
    };

    let is_free = |name: &&str| {
        text.lines()
            .enumerate()
            .all(|(index, line)| index == bond_line || !uses_nic(line, name))
    };
    let mut spares = present
        .iter()
        .copied()
        .filter(|name| !old_nics.contains(name))
        .filter(is_free);
    let mut change = BondChange::default();
    for &name in &old_nics {
        let is_gone = !present.contains(&name) && (all_new || !unused.contains(&name));
        if is_gone {
            change.replacements.insert(name, spares.next());
        }
    }
    if all_new {
        change.surplus.extend(spares);
    }

    for name in old_nics {
        match change.replacements.get(name) {
            Some(Some(replacement)) => change.members.push(replacement),
            Some(None) if all_new => {}
            Some(None) | None => change.members.push(name),
        }
    }
    change.members.extend(&change.surplus);

    if change.members.is_empty() {
        return text.to_owned();
    }
    change.apply(text, bond_line)
}

/// Returns `text` with `nic` in the bond or outside it. `None` if the file has no bond, or the bond
/// would be empty.
pub(crate) fn with_bond_member(text: &str, nic: &str, is_member: bool) -> Option<String> {
    let (bond_line, members) = find_bond(text)?;
    if members.contains(&nic) == is_member {
        return Some(text.to_owned());
    }

    let mut change = BondChange {
        members,
        ..BondChange::default()
    };
    if is_member {
        change.members.push(nic);
        change.surplus.push(nic);
    } else {
        change.members.retain(|member| *member != nic);
    }
    (!change.members.is_empty()).then(|| change.apply(text, bond_line))
}

/// Whether the file does more with `nic` than to list it.
pub(crate) fn has_use_for(text: &str, nic: &str) -> bool {
    text.lines()
        .any(|line| mentions_nic(line, nic) && !is_manual_stanza(line, nic))
}

#[derive(Default)]
struct BondChange<'a> {
    /// Each NIC that is gone, and its replacement if there is one.
    replacements: BTreeMap<&'a str, Option<&'a str>>,
    /// New NICs that join the bond without replacing one.
    surplus: Vec<&'a str>,
    /// The bond's NICs after the change.
    members: Vec<&'a str>,
}

impl BondChange<'_> {
    /// Rewrites `text`, whose line with the index `bond_line` lists the bond's NICs.
    fn apply(&self, text: &str, bond_line: usize) -> String {
        let has_stanza = |name: &str| text.lines().any(|line| is_manual_stanza(line, name));
        let mut output = String::new();
        for (index, line) in text.split_inclusive('\n').enumerate() {
            if index == bond_line {
                let keyword = line.split_whitespace().next().unwrap_or_default();
                let indent = &line[..line.len() - line.trim_start().len()];
                output.extend([indent, keyword, " ", &self.members.join(" "), "\n"]);
                continue;
            }

            if line.split_whitespace().eq(["auto", "bond0"]) {
                let without_stanza = self.surplus.iter().filter(|name| !has_stanza(name));
                output.extend(without_stanza.map(|name| manual_stanza(name)));
            }
            // A replacement that already has a manual stanza must not get a second one.
            let would_duplicate_stanza = self
                .replacements
                .iter()
                .any(|(old, new)| is_manual_stanza(line, old) && new.is_some_and(has_stanza));
            if would_duplicate_stanza || is_comment(line) {
                output.push_str(line);
            } else {
                output.extend(
                    line.split_inclusive(char::is_whitespace)
                        .map(|word| self.rename(word)),
                );
            }
        }
        output
    }

    /// Replaces `word` if it names a replaced NIC. The blank after the word stays.
    fn rename(&self, word: &str) -> String {
        let name = word.trim_end();
        match self.replacements.get(name) {
            Some(Some(replacement)) => word.replacen(name, replacement, 1),
            _ => word.to_owned(),
        }
    }
}

/// Does the line name the NIC, or a VLAN or a second address on it?
fn mentions_nic(line: &str, nic: &str) -> bool {
    !is_comment(line)
        && line
            .split_whitespace()
            .any(|word| word.split(['.', ':']).next() == Some(nic))
}

fn is_comment(line: &str) -> bool {
    line.trim_start().starts_with('#')
}

/// The stanza that the file has for each NIC of the bond.
fn manual_stanza(name: &str) -> String {
    format!("iface {name} inet manual\n\n")
}

fn is_manual_stanza(line: &str, name: &str) -> bool {
    line.split_whitespace()
        .eq(["iface", name, "inet", "manual"])
}

/// The NICs of the LAN's bond.
pub(crate) fn bond_nics(text: &str) -> Option<Vec<&str>> {
    find_bond(text).map(|(_, nics)| nics)
}

/// The index of the line that lists the NICs of the LAN's bond, and those NICs. An administrator
/// may have added other bonds besides `bond0`.
fn find_bond(text: &str) -> Option<(usize, Vec<&str>)> {
    let mut stanza = "";
    let mut found = None;
    for (index, line) in text.lines().enumerate() {
        let mut words = line.split_whitespace();
        match words.next() {
            Some("iface") => stanza = words.next().unwrap_or_default(),
            // A list that goes on in the next line is left to the person who wrote it.
            Some(_) if line.ends_with('\\') => {}
            Some(first)
                if BOND_MEMBER_KEYWORDS.contains(&first)
                    && (found.is_none() || stanza == "bond0") =>
            {
                found = Some((index, words.collect()));
            }
            _ => {}
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(nics: &[&str], more: &str) -> String {
        let single = nics
            .iter()
            .map(|name| manual_stanza(name))
            .collect::<Vec<_>>()
            .concat();
        format!(
            "auto lo\n\n{single}auto bond0\niface bond0 inet manual\n\tslaves {}\n\tbond_mode 1\n{more}",
            nics.join(" ")
        )
    }

    #[test]
    fn only_the_nics_change_and_manual_edits_stay() {
        let own = "\tup ethtool -s eth0 wol g # not eth01\n\niface eth9 inet manual\n";
        let theirs = own.replace("eth0 ", "eth2 ");
        for (old, new, all, more, wanted, kept) in [
            (
                &["eth0", "eth1"][..],
                &["eth2", "eth3"][..],
                true,
                "",
                &["eth2", "eth3"][..],
                "",
            ),
            (
                &["eth0", "eth1"],
                &["eth1", "eth2"],
                true,
                "",
                &["eth2", "eth1"],
                "",
            ),
            (
                &["eth0"],
                &["eth2", "eth3"],
                true,
                own,
                &["eth2", "eth3"],
                &theirs,
            ),
            (
                &["eth0", "eth1"],
                &["eth0", "eth2"],
                false,
                own,
                &["eth0", "eth2"],
                own,
            ),
            // Somebody has taken the other NIC out of the bond.
            (&["eth0"], &["eth0", "eth2"], false, "", &["eth0"], ""),
            // Comments name NICs and use none.
            (
                &["eth0"],
                &["eth2"],
                true,
                "# eth0, eth2: left\n",
                &["eth2"],
                "# eth0, eth2: left\n",
            ),
            // A NIC that exists but is not used is not missing.
            (
                &["usb0", "eth1"],
                &["eth2", "eth3"],
                false,
                "",
                &["usb0", "eth2"],
                "",
            ),
        ] {
            let found = replace_bond_nics(&file(old, more), &file(new, ""), &["usb0"], all);
            assert_eq!(found, file(wanted, kept), "{old:?} {new:?}");
        }
        let fewer = replace_bond_nics(
            &file(&["eth0", "eth1"], ""),
            &file(&["eth2"], ""),
            &[],
            true,
        );
        assert!(
            fewer.contains("\tslaves eth2\n") && !fewer.contains("eth0"),
            "{fewer}"
        );
        assert_eq!(
            replace_bond_nics("auto eth0\n", &file(&["eth2"], ""), &[], true),
            file(&["eth2"], ""),
            "no bond at all"
        );
    }

    #[test]
    fn a_nic_with_another_use_is_not_taken() {
        let bond = |name: &str, nics: &str| {
            format!("auto {name}\niface {name} inet manual\n\tslaves {nics}\n\n")
        };
        let one = |nics: &str| format!("{}{}", manual_stanza("eth0"), bond("bond0", nics));
        let two = |nics: &str, more: &str| {
            format!("{}{}{more}", manual_stanza(nics), bond("bond0", nics))
        };
        let vlan = "iface eth2.7 inet manual\n";
        for (what, text, new, all, wanted) in [
            (
                "a bridge's",
                two("eth0", "bridge_ports eth1\n"),
                "eth1 eth2",
                false,
                two("eth2", "bridge_ports eth1\n"),
            ),
            (
                "another bond's",
                two("eth0", &bond("bond1", "eth1")),
                "eth1 eth2",
                true,
                two("eth2", &bond("bond1", "eth1")),
            ),
            (
                "a bond's that comes first",
                bond("a", "eth1") + &one("eth0"),
                "eth1",
                false,
                bond("a", "eth1") + &one("eth0"),
            ),
            (
                "one with a VLAN",
                two("eth0", vlan),
                "eth2",
                false,
                two("eth0", vlan),
            ),
            (
                "one with a VLAN, and no other",
                two("eth0", vlan),
                "eth2",
                true,
                two("eth0", vlan),
            ),
            (
                "named and not used",
                two("eth0", &manual_stanza("eth2")),
                "eth2",
                false,
                two("eth0", &manual_stanza("eth2")),
            ),
            (
                "named and not used, where all are other ones",
                two("eth0", &manual_stanza("eth2")),
                "eth2 eth3",
                true,
                format!(
                    "{}{}{}{}",
                    manual_stanza("eth0"),
                    manual_stanza("eth3"),
                    bond("bond0", "eth2 eth3"),
                    manual_stanza("eth2")
                ),
            ),
            (
                "no bond",
                "bridge_ports eth0\n".into(),
                "eth1",
                false,
                "bridge_ports eth0\n".into(),
            ),
            (
                "a list in two lines",
                "iface bond0 inet manual\n\tslaves eth0 \\\n\teth1\n".into(),
                "eth1 eth2",
                false,
                "iface bond0 inet manual\n\tslaves eth0 \\\n\teth1\n".into(),
            ),
            (
                "no bond, and the NIC is there",
                "bridge_ports eth0\n".into(),
                "eth0",
                true,
                "bridge_ports eth0\n".into(),
            ),
        ] {
            assert_eq!(
                replace_bond_nics(&text, &bond("bond0", new), &[], all),
                wanted,
                "{what}"
            );
        }
    }
}
