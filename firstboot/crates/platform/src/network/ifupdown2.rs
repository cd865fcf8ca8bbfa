//! ifupdown2 and systemd's `.link` files, as Proxmox VE 9 has them (docs/dev/facts-pve-9.md 6.3).

use std::net::Ipv4Addr;

use anyhow::{Result, bail};
use cias_host::interfaces::{self, BOND, BRIDGE};
use cias_host::render::render;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};

use super::{NetworkDriver, NetworkStack, NicName};

/// The modes that may send a peer's packets over a link that is up but passes nothing. Proxmox
/// advises against them under corosync (docs/dev/facts-pve-9.md 6.2).
const BALANCING_MODES: [&str; 4] = ["balance-rr", "balance-xor", "balance-tlb", "balance-alb"];

pub(super) const IFUPDOWN2: NetworkStack = NetworkStack {
    interfaces_template: include_str!("../../../../../overlay/templates/interfaces-ifupdown2.j2"),
    included_dir: Some("/etc/network/interfaces.d"),
    nic_name_stem: "nic",
    taps_see_stripped_frames: true,
    has_vlan_stanzas: true,
    separates_cluster_traffic: true,
    sshd_looks_up_clients: false,
    driver: &Ifupdown2,
};

struct Ifupdown2;

impl NetworkDriver for Ifupdown2 {
    /// The first file that matches a NIC counts, so Proxmox's `50-pmx-*.link` and an
    /// administrator's files override ours.
    fn nic_name_files(&self, names: &[NicName]) -> Result<Vec<(String, String)>> {
        let template = include_str!("../../../../../overlay/templates/nic.link.j2");
        let mut files = Vec::new();
        for nic in names.iter().filter(|nic| !is_kernel_name(&nic.name)) {
            let path = format!("/etc/systemd/network/90-cias-{}.link", nic.name);
            files.push((path, render("nic.link", template, nic)?));
        }
        Ok(files)
    }

    /// ifupdown2 changes an interface that is up, so the bond keeps its links.
    fn apply_address(&self, system: &System, address: Ipv4Addr) -> Result<()> {
        remove_old_addresses(system)?;
        let command = Command::new("ifup").arg(BRIDGE);
        apply(system, &command, || interfaces::has_address(address))
    }

    fn apply_interfaces(&self, system: &System, _guest_bridges: &[String]) -> Result<()> {
        remove_old_addresses(system)?;
        let is_bond_in_bridge = || Ok(interfaces::lan_interface(&system.root) == Ok(BRIDGE));
        apply(
            system,
            &Command::new("ifreload").arg("-a"),
            is_bond_in_bridge,
        )
    }

    fn apply_stanza(&self, system: &System, name: &str) -> Result<()> {
        system.runner.run(&Command::new("ifup").arg(name))?;
        Ok(())
    }

    fn bond_problem(&self, root: &Sysroot) -> Option<String> {
        let read = |name: &str| root.read_trimmed(&format!("/sys/class/net/{BOND}/bonding/{name}"));
        if read("slaves")?.split_whitespace().count() < 2 {
            return None;
        }

        // The kernel shows a name and its number, as in `balance-rr 0`.
        let mode = read("mode")?;
        let mode = mode.split(' ').next()?;
        if BALANCING_MODES.contains(&mode) {
            return Some(format!(
                "{BOND} has the mode {mode}, in which one bad link can cut corosync off from some nodes, and HA then restarts nodes: set \
                 network.bond_mode to active-backup or 802.3ad"
            ));
        }
        if mode == "802.3ad" && read("lacp_rate")?.starts_with("slow") {
            return Some(format!(
                "{BOND} has LACP's slow rate, which notices a bad link after 90 s, when HA has already restarted the node: add \
                 `bond-lacp-rate 1` to it in /etc/network/interfaces, and set the fast rate on the switch too"
            ));
        }
        None
    }
}

/// Whether this is a name such as `eth0`. The kernel hands those out while udev is renaming, so
/// pinning one can fail at any boot.
fn is_kernel_name(name: &str) -> bool {
    name.strip_prefix("eth")
        .is_some_and(|number| number.parse::<u32>().is_ok())
}

/// Our stanza of the bridge tells ifupdown2 to leave other addresses alone, for the VIP's sake.
fn remove_old_addresses(system: &System) -> Result<()> {
    // This fails if the bridge does not exist yet.
    let flush = Command::new("ip").args(["addr", "flush", "dev", BRIDGE, "scope", "global"]);
    system.runner.output(&flush)?;
    Ok(())
}

/// Runs a command of ifupdown2. It goes on after an error and fails at the end, also for a NIC that
/// is merely missing, so a failure counts only without the effect.
fn apply(system: &System, command: &Command, has_effect: impl Fn() -> Result<bool>) -> Result<()> {
    let failure = system.runner.output(command)?.failure();
    if failure.is_empty() {
        return Ok(());
    }
    if !has_effect()? {
        bail!("`{}` failed: {failure}", command.line());
    }
    log::warn!("`{}` worked only in part: {failure}", command.line());
    Ok(())
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;

    use super::*;
    use crate::programs::Pve9Fake;

    #[test]
    fn each_nic_gets_a_link_file_but_none_for_a_name_of_the_kernels() {
        let nic = |name: &str, mac, path| NicName {
            name: name.into(),
            driver: "igb",
            mac,
            path,
        };
        let names = [
            nic("eth0", Some("52:54:00:00:00:01"), None),
            nic("enp1s0", Some("52:54:00:00:00:02"), None),
            nic("enp2s0v1", None, Some("0000:02:10.1")),
        ];
        let files = Ifupdown2.nic_name_files(&names).unwrap();

        assert_eq!(files.len(), 2);
        assert_eq!(files[0].0, "/etc/systemd/network/90-cias-enp1s0.link");
        let by_mac = "[Match]\nMACAddress=52:54:00:00:00:02\nType=ether\n\n[Link]\nName=enp1s0\n";
        assert!(files[0].1.ends_with(by_mac), "{}", files[0].1);
        assert!(files[1].1.contains("[Match]\nPath=pci-0000:02:10.1\nType"));
    }

    #[test]
    fn a_failure_of_ifupdown2_counts_only_without_its_effect() {
        let fake = Pve9Fake::default().fails("if", 1, "skipping slave nic1");
        let bridged = Tree::from_text(
            "/sys/class/net/vmbr0/brif/bond0 = x\n/sys/class/net/vmbr0/flags = 0x1003\n",
        );
        let system = fake.on(bridged.root());
        Ifupdown2.apply_interfaces(&system, &[]).unwrap();
        Ifupdown2
            .apply_address(&system, Ipv4Addr::LOCALHOST)
            .unwrap();
        let flush = "ip addr flush dev vmbr0 scope global";
        assert_eq!(fake.lines(), [flush, "ifreload -a", flush, "ifup vmbr0"]);

        let bare = Tree::from_text("/etc/\n");
        let system = fake.on(bare.root());
        let error = Ifupdown2.apply_interfaces(&system, &[]).unwrap_err();
        assert!(error.to_string().contains("skipping slave"), "{error}");
        assert!(
            Ifupdown2
                .apply_address(&system, [203, 0, 113, 77].into())
                .is_err()
        );
    }

    #[test]
    fn balancing_modes_and_slow_lacp_are_bad_for_corosync() {
        for (nics, mode, rate, wanted) in [
            ("a b", "active-backup 1", "slow 0", None),
            ("a b", "802.3ad 4", "fast 1", None),
            ("a", "balance-rr 0", "slow 0", None),
            (
                "a b",
                "balance-alb 6",
                "slow 0",
                Some("the mode balance-alb"),
            ),
            ("a b", "802.3ad 4", "slow 0", Some("bond-lacp-rate 1")),
        ] {
            let dir = "/sys/class/net/bond0/bonding";
            let tree = Tree::from_text(&format!(
                "{dir}/slaves = {nics}\n{dir}/mode = {mode}\n{dir}/lacp_rate = {rate}\n"
            ));
            match (Ifupdown2.bond_problem(&tree.root()), wanted) {
                (Some(found), Some(wanted)) => assert!(found.contains(wanted), "{found}"),
                (found, _) => assert_eq!(found.as_deref(), wanted, "{mode}"),
            }
        }
    }
}
