//! Finds out, without changing anything, whether a cluster may be exercised, and what it lacks.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Result;
use cias_host::outcome::ErrorClass;
use serde::Deserialize;
use serde_json::Value;

use super::guest::{ALL_GUESTS, BACKUP_STORAGE, GUEST_STORAGE, Guest, NAME_PREFIX, WORK_DIRECTORY};
use super::node::{Node, SSH_FAILED, quote, retry};

/// With fewer nodes, ha-manager restarts no guest.
const MIN_NODES: usize = 3;

/// An entry of `/cluster/resources`.
#[derive(Debug, Deserialize)]
pub(super) struct ListedGuest {
    pub(super) vmid: u32,
    pub(super) node: String,
    name: Option<String>,
}

impl ListedGuest {
    /// A guest whose restore was killed has no name, and Proxmox calls it after its id.
    fn could_be_ours(&self) -> bool {
        let has_our_id = ALL_GUESTS.iter().any(|guest| guest.id == self.vmid);
        let unnamed = [format!("VM {}", self.vmid), format!("CT{}", self.vmid)];
        let has_our_name = self
            .name
            .as_ref()
            .is_none_or(|name| name.starts_with(NAME_PREFIX) || unnamed.contains(name));
        has_our_id && has_our_name
    }
}

pub(super) fn list_guests(node: &Node) -> Result<Vec<ListedGuest>> {
    node.get("/cluster/resources --type vm")
}

/// Gives each node its name, and fails unless these are all nodes of one cluster without guests.
pub(super) fn require_throw_away_cluster(nodes: &mut [Node]) -> Result<()> {
    for node in nodes.iter_mut() {
        node.name = read_name(node)?;
    }
    let names: Vec<&str> = nodes.iter().map(|node| node.name.as_str()).collect();
    for node in nodes.iter() {
        let status: Vec<Value> = node.get("/cluster/status").map_err(too_early)?;
        check_membership(&names, &status)?;
        require_storages(node)?;
    }
    require_one_cluster(nodes)?;

    let has_leftovers = nodes[0].test(&format!("[ -d {WORK_DIRECTORY} ]"))?;
    check_guests(&list_guests(&nodes[0])?, has_leftovers)?;
    if has_leftovers {
        return Ok(());
    }

    let patterns = ALL_GUESTS.map(Guest::file_patterns).join(" ");
    let files = nodes[0].run(&format!("ls -d {patterns} 2>/dev/null; true"))?;
    if !files.is_empty() {
        return Err(ErrorClass::Refused.error(format!(
            "the exercise would delete these files, which it has not made. Move them away:\n{files}"
        )));
    }
    Ok(())
}

/// The nodes of two sites can have the same names.
fn require_one_cluster(nodes: &[Node]) -> Result<()> {
    let authority = |node: &Node| node.run("cat /etc/pve/pve-root-ca.pem").map_err(too_early);
    let first = authority(&nodes[0])?;
    for node in &nodes[1..] {
        if authority(node)? != first {
            return Err(ErrorClass::BadInput.error(format!(
                "{} and {} are nodes of different clusters: check their addresses",
                nodes[0].name, node.name
            )));
        }
    }
    Ok(())
}

/// The exercise takes hours, in which somebody may have begun to use the cluster.
pub(super) fn require_only_own_guests(node: &Node) -> Result<()> {
    check_guests(&retry(|| list_guests(node))?, true)
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn too_early(error: anyhow::Error) -> anyhow::Error {
    ErrorClass::TryLater.error(format!("{error:#}"))
}

fn read_name(node: &Node) -> Result<String> {
    let output = node.output("pveversion && command -v cias && hostname")?;
    if output.code == SSH_FAILED {
        return Err(ErrorClass::TryLater.error(format!(
            "{}: root cannot log in: {}. Check the address, and name a key with --identity",
            node.name,
            output.failure()
        )));
    }
    if output.code != 0 || !output.stdout.contains("pve-manager/9.") {
        return Err(ErrorClass::BadInput.error(format!(
            "{} does not run CIAS on Proxmox VE 9: {}{}",
            node.name,
            output.stdout.trim(),
            output.stderr.trim()
        )));
    }
    Ok(output.stdout.lines().last().unwrap_or_default().to_owned())
}

/// `status` is one node's answer to `/cluster/status`.
fn check_membership(given: &[&str], status: &[Value]) -> Result<()> {
    let members = || status.iter().filter(|entry| entry["type"] == "node");
    let wanted: BTreeSet<&str> = members().filter_map(|it| it["name"].as_str()).collect();
    if wanted.len() < MIN_NODES {
        return Err(ErrorClass::BadInput.error(format!(
            "found a cluster of {wanted:?}, wanted at least {MIN_NODES} nodes"
        )));
    }
    if given.len() != wanted.len() || wanted != given.iter().copied().collect() {
        return Err(ErrorClass::BadInput.error(format!(
            "found addresses of {given:?}, wanted one for each of {wanted:?}, and not the VIP"
        )));
    }

    match members().find(|member| member["online"] != 1) {
        Some(member) => Err(ErrorClass::TryLater.error(format!(
            "the node {} is not online: `cias status` shows why",
            member["name"]
        ))),
        None => Ok(()),
    }
}

fn require_storages(node: &Node) -> Result<()> {
    let table = node.run("pvesm status").map_err(too_early)?;
    for storage in [GUEST_STORAGE, BACKUP_STORAGE] {
        let state = table.lines().find_map(|line| {
            let mut words = line.split_whitespace();
            words.next().filter(|name| *name == storage)?;
            words.nth(1)
        });
        match state {
            Some("active") => {}
            Some(state) => {
                let message = format!("{}: {storage} is {state}: run `cias doctor`", node.name);
                return Err(ErrorClass::TryLater.error(message));
            }
            None => {
                let message = format!("the cluster lacks {storage}: use a site with MooseFS");
                return Err(ErrorClass::BadInput.error(message));
            }
        }
    }
    Ok(())
}

fn check_guests(guests: &[ListedGuest], has_leftovers: bool) -> Result<()> {
    let others: Vec<String> = guests
        .iter()
        .filter(|guest| !(has_leftovers && guest.could_be_ours()))
        .map(|guest| format!("{} on {}", guest.vmid, guest.node))
        .collect();
    if others.is_empty() {
        return Ok(());
    }
    Err(ErrorClass::Refused.error(format!(
        "the cluster has other guests: {}. The exercise updates and resets nodes, so give it a \
         throw-away cluster without guests",
        others.join(", ")
    )))
}

/// What a node lacks to run the program in `guest`, and to talk to it.
pub(super) fn obstacle_to_writing(
    nodes: &[Node],
    guest: Guest,
    kernel_root: &str,
) -> Result<Option<String>> {
    if !guest.is_vm() {
        return missing_program(nodes, &["lxc-attach"]);
    }
    let boot = Path::new(kernel_root).join("boot").display().to_string();
    if !nodes[0].test(&format!("ls {}/vmlinuz-*", quote(&boot)))? {
        return Ok(Some(format!("{} has no kernel in {boot}", nodes[0].name)));
    }
    let to_boot = missing_program(&nodes[..1], &["cpio", "insmod"])?;
    Ok(missing_program(nodes, &["kvm", "socat"])?.or(to_boot))
}

pub(super) fn missing_program(nodes: &[Node], programs: &[&str]) -> Result<Option<String>> {
    for program in programs {
        if let Some(node) = node_that_fails(nodes, &format!("command -v {program}"))? {
            return Ok(Some(format!("{node} lacks the program {program}")));
        }
    }
    Ok(None)
}

/// The name of the first node on which the shell's `condition` does not hold.
pub(super) fn node_that_fails<'a>(nodes: &'a [Node], condition: &str) -> Result<Option<&'a str>> {
    for node in nodes {
        if !node.test(condition)? {
            return Ok(Some(&node.name));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn class(result: Result<()>) -> Option<ErrorClass> {
        result.err().map(|error| ErrorClass::of(&error))
    }

    #[test]
    fn only_the_leftovers_of_an_exercise_are_no_other_guests() {
        let refused = Some(ErrorClass::Refused);
        for (id, name, has_leftovers, wanted) in [
            (100, Some("gateway"), false, refused),
            (100, Some("cias-exercise-raw-vm"), true, refused),
            (9101, Some("web"), true, refused),
            (9101, Some("cias-exercise-raw-vm"), false, refused),
            (9101, Some("cias-exercise-raw-vm"), true, None),
            (9101, Some("VM 9101"), true, None),
            (9101, None, true, None),
        ] {
            let guest = ListedGuest {
                vmid: id,
                node: "a".to_owned(),
                name: name.map(str::to_owned),
            };
            let found = class(check_guests(&[guest], has_leftovers));
            assert_eq!(found, wanted, "{id} {name:?}");
        }
    }

    #[test]
    fn the_addresses_must_lead_to_each_node_once() {
        let node = |name, online| json!({"type": "node", "name": name, "online": online});
        let cluster = json!({"type": "cluster", "name": "site"});
        let status = [cluster, node("a", 1), node("b", 1), node("c", 1)];
        let bad_input = Some(ErrorClass::BadInput);

        assert_eq!(class(check_membership(&["c", "a", "b"], &status)), None);
        for given in [&["a", "b"][..], &["a", "b", "x"], &["a", "b", "c", "a"]] {
            assert_eq!(class(check_membership(given, &status)), bad_input);
        }
        assert_eq!(
            class(check_membership(&["a", "b"], &status[..3])),
            bad_input
        );

        let status = [node("a", 1), node("b", 0), node("c", 1)];
        let found = class(check_membership(&["a", "b", "c"], &status));
        assert_eq!(found, Some(ErrorClass::TryLater));
    }
}
