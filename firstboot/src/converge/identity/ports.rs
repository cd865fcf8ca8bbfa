//! Replaces network ports in an ifupdown file that a person may have edited.

use std::collections::BTreeMap;

/// The configuration of ifupdown.
pub const INTERFACES: &str = "/etc/network/interfaces";
/// The udev rules that name the ports.
pub const RULES: &str = "/etc/udev/rules.d/70-persistent-net.rules";

/// The keywords of the line that lists a bond's ports.
const PORTS: [&str; 3] = ["slaves", "bond-slaves", "bond_slaves"];

/// Returns `text` with the bond's missing ports replaced by those that are there now; `fresh` is the file as
/// it would be written anew. Everything else stays, and a port that the file uses for something else is not
/// taken. If `all` ports are new, the surplus ones join the bond, too, since nobody can tell where the cables
/// are. Otherwise the ports in `unused`, which exist but are not used, do not count as missing.
pub fn replaced(text: &str, fresh: &str, unused: &[&str], all: bool) -> String {
    let new = bonded(fresh).unwrap_or_default();
    // The web interface writes such a line for every port, even if the port has no use.
    let is_use = |line: &str, name: &str| names(line, name) && !(all && is_single(line, name));
    let Some((at, old)) = bond(text) else {
        // Without a bond there is nothing to replace, and a person's own configuration may well work.
        let is_left = !all
            || new
                .iter()
                .any(|name| text.lines().any(|line| is_use(line, name)));
        return if is_left { text } else { fresh }.to_owned();
    };
    let is_free = |name: &&str| {
        text.lines()
            .enumerate()
            .all(|(n, line)| n == at || !is_use(line, name))
    };
    let come: Vec<&str> = new
        .iter()
        .copied()
        .filter(|name| !old.contains(name))
        .filter(is_free)
        .collect();
    let is_gone = |name: &&str| !new.contains(name) && (all || !unused.contains(name));
    let mut next = come.into_iter();
    let places: BTreeMap<&str, Option<&str>> = old
        .iter()
        .copied()
        .filter(is_gone)
        .map(|name| (name, next.next()))
        .collect();
    let more: Vec<&str> = next.filter(|_| all).collect();
    let ports: Vec<&str> = old
        .iter()
        .filter_map(|name| {
            places
                .get(name)
                .copied()
                .unwrap_or(Some(name))
                .or((!all).then_some(name))
        })
        .chain(more.iter().copied())
        .collect();
    if ports.is_empty() {
        return text.to_owned();
    }
    let renamed = |word: &str| {
        // The word still has the blank after it.
        let name = word.trim_end();
        places
            .get(name)
            .copied()
            .flatten()
            .map_or(word.to_owned(), |new| word.replacen(name, new, 1))
    };
    let has_single = |name: &str| text.lines().any(|line| is_single(line, name));
    let mut found: Vec<String> = Vec::new();
    for (n, line) in text.split_inclusive('\n').enumerate() {
        if n == at {
            let first = line.split_whitespace().next().unwrap_or_default();
            let indent = &line[..line.len() - line.trim_start().len()];
            found.extend([indent, first, " ", &ports.join(" "), "\n"].map(ToOwned::to_owned));
            continue;
        }
        if places
            .iter()
            .any(|(old, new)| is_single(line, old) && new.is_some_and(has_single))
        {
            // The new port already has such a line, and there must not be two.
            found.push(line.to_owned());
            continue;
        }
        if line.split_whitespace().eq(["auto", "bond0"]) {
            found.extend(
                more.iter()
                    .filter(|name| !has_single(name))
                    .map(|name| single(name)),
            );
        }
        if is_comment(line) {
            found.push(line.to_owned());
        } else {
            found.extend(line.split_inclusive(char::is_whitespace).map(renamed));
        }
    }
    found.concat()
}

/// Does the line name the port, or a VLAN or a second address on it?
fn names(line: &str, port: &str) -> bool {
    !is_comment(line)
        && line
            .split_whitespace()
            .any(|word| word.split(['.', ':']).next() == Some(port))
}

fn is_comment(line: &str) -> bool {
    line.trim_start().starts_with('#')
}

/// The lines that the file has for each port of the bond.
fn single(name: &str) -> String {
    format!("iface {name} inet manual\n\n")
}

/// Is it the line of [`single`]?
fn is_single(line: &str, name: &str) -> bool {
    line.split_whitespace()
        .eq(["iface", name, "inet", "manual"])
}

/// The ports of the bond.
pub fn bonded(text: &str) -> Option<Vec<&str>> {
    bond(text).map(|(_, ports)| ports)
}

/// The number of the line that lists the ports of the LAN's bond, and these ports. A person may have added
/// other bonds besides `bond0`.
fn bond(text: &str) -> Option<(usize, Vec<&str>)> {
    let mut stanza = "";
    let mut found = None;
    for (at, line) in text.lines().enumerate() {
        let mut words = line.split_whitespace();
        match words.next() {
            Some("iface") => stanza = words.next().unwrap_or_default(),
            // A list that goes on in the next line is left to the person who wrote it.
            Some(_) if line.ends_with('\\') => {}
            Some(first) if PORTS.contains(&first) && (found.is_none() || stanza == "bond0") => {
                found = Some((at, words.collect()));
            }
            _ => {}
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(ports: &[&str], more: &str) -> String {
        let single = ports
            .iter()
            .map(|name| single(name))
            .collect::<Vec<_>>()
            .concat();
        format!(
            "auto lo\n\n{single}auto bond0\niface bond0 inet manual\n\tslaves {}\n\tbond_mode 1\n{more}",
            ports.join(" ")
        )
    }

    #[test]
    fn only_the_ports_are_other_ones_and_what_a_person_wrote_stays() {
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
            // Somebody has taken the other port out of the bond.
            (&["eth0"], &["eth0", "eth2"], false, "", &["eth0"], ""),
            // Comments name ports and use none.
            (
                &["eth0"],
                &["eth2"],
                true,
                "# eth0, eth2: left\n",
                &["eth2"],
                "# eth0, eth2: left\n",
            ),
            // A port that exists but is not used is not missing.
            (
                &["usb0", "eth1"],
                &["eth2", "eth3"],
                false,
                "",
                &["usb0", "eth2"],
                "",
            ),
        ] {
            let found = replaced(&file(old, more), &file(new, ""), &["usb0"], all);
            assert_eq!(found, file(wanted, kept), "{old:?} {new:?}");
        }
        let fewer = replaced(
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
            replaced("auto eth0\n", &file(&["eth2"], ""), &[], true),
            file(&["eth2"], ""),
            "no bond at all"
        );
    }

    #[test]
    fn a_port_with_another_use_is_not_taken() {
        let bond = |name: &str, ports: &str| {
            format!("auto {name}\niface {name} inet manual\n\tslaves {ports}\n\n")
        };
        let one = |ports: &str| format!("{}{}", single("eth0"), bond("bond0", ports));
        let two =
            |ports: &str, more: &str| format!("{}{}{more}", single(ports), bond("bond0", ports));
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
                two("eth0", &single("eth2")),
                "eth2",
                false,
                two("eth0", &single("eth2")),
            ),
            (
                "named and not used, where all are other ones",
                two("eth0", &single("eth2")),
                "eth2 eth3",
                true,
                format!(
                    "{}{}{}{}",
                    single("eth0"),
                    single("eth3"),
                    bond("bond0", "eth2 eth3"),
                    single("eth2")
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
                "no bond, and the port is there",
                "bridge_ports eth0\n".into(),
                "eth0",
                true,
                "bridge_ports eth0\n".into(),
            ),
        ] {
            assert_eq!(
                replaced(&text, &bond("bond0", new), &[], all),
                wanted,
                "{what}"
            );
        }
    }
}
