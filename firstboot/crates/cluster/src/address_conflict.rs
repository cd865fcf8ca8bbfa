//! Detects by ARP whether another machine uses this node's address. Two sites on one LAN with the
//! same addresses would fight over them, and each would take the other's guests and storage for its
//! own.
//!
//! As in RFC 5227, a probe has no sender address, so that no ARP cache learns a wrong one.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use cias_election::founder::link::{EthernetLink, ReceiveOutcome};
use cias_host::interfaces::{self, BRIDGE, LocalAddress};
use cias_host::logging::record_if_failed;
use cias_host::outcome::ErrorClass;
use cias_host::runner::Command;
use cias_host::system::{Sysroot, System};
use cias_host::{clock, files, text};
use cias_platform::json_file::{JsonFile, Lenient};
use cias_site::Site;
use cias_state::runtime::RUN_DIR;
use cias_state::step::{Step, StepFinding};
use cias_state::{journal, port_delay};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// Address resolution (RFC 826).
pub(crate) const ETHERTYPE_ARP: u16 = 0x0806;

/// How many probes must go unanswered, since one may be lost.
const PROBE_COUNT: u32 = 3;

/// How long to wait for a reply after each probe.
const REPLY_TIMEOUT: Duration = Duration::from_millis(700);

/// How long [`find_holder_quickly`] waits for a reply after each probe.
const QUICK_REPLY_TIMEOUT: Duration = Duration::from_millis(150);

/// Has the last conflict for which `cias run` has refused to go on, since the boot.
const LAST_CONFLICT_FILE: &str = "/run/cias/address-conflict";

/// The address that this node has found free before it took it, and when, by [`clock::monotonic`].
const FREE_ADDRESS: JsonFile<(Ipv4Addr, Duration), Lenient> =
    JsonFile::local("/run/cias/free-address.json", 0o644);

/// How long that result spares the node another probe. Proxmox's services start in between.
const FREE_ADDRESS_LIFETIME: Duration = Duration::from_mins(1);

/// A MAC address as it stands in a packet.
type MacOctets = [u8; 6];

/// The header of an ARP request: Ethernet, IPv4, addresses of six and four bytes, operation 1.
const ARP_REQUEST_HEADER: [u8; 8] = [0, 1, 8, 0, 6, 4, 0, 1];

/// The target MAC address that marks an [`arp_ping`].
const PING_MARKER: MacOctets = [0xff; 6];

const ARP_PACKET_LENGTH: usize = 28;
const OPERATION_OFFSET: usize = 7;
const OPERATION_REQUEST: u8 = 1;
pub(crate) const SENDER_IP: Range<usize> = 14..18;
const TARGET_MAC: Range<usize> = 18..24;
const TARGET_IP: Range<usize> = 24..28;

/// An ARP probe, which says that the sender is about to take `address`.
fn arp_probe(from: MacOctets, address: Ipv4Addr) -> Vec<u8> {
    arp_request((from, Ipv4Addr::UNSPECIFIED), ([0; 6], address))
}

/// An ARP request that only wants a reply. Its target MAC address, which a probe leaves empty,
/// tells it apart from the probe of a machine that is about to take the address.
pub(crate) fn arp_ping(from: MacOctets, address: Ipv4Addr) -> Vec<u8> {
    arp_request((from, Ipv4Addr::UNSPECIFIED), (PING_MARKER, address))
}

fn arp_request(sender: (MacOctets, Ipv4Addr), target: (MacOctets, Ipv4Addr)) -> Vec<u8> {
    let mut packet = ARP_REQUEST_HEADER.to_vec();
    for (mac, address) in [sender, target] {
        packet.extend(mac);
        packet.extend(address.octets());
    }
    packet
}

/// The sender's MAC address; `None` if the packet is not ARP for IPv4 over Ethernet.
fn sender_mac(packet: &[u8]) -> Option<MacOctets> {
    let (header, body) = packet
        .get(..ARP_PACKET_LENGTH)?
        .split_at(ARP_REQUEST_HEADER.len());
    if header[..OPERATION_OFFSET] != ARP_REQUEST_HEADER[..OPERATION_OFFSET] {
        return None;
    }
    body.first_chunk().copied()
}

/// The sender's MAC address, if the packet says that it has `address` or is about to take it.
fn claimant(packet: &[u8], address: Ipv4Addr) -> Option<MacOctets> {
    let mac = sender_mac(packet)?;
    let address = address.octets();
    let has_address = packet[SENDER_IP] == address;
    let is_probe = packet[OPERATION_OFFSET] == OPERATION_REQUEST
        && packet[SENDER_IP] == [0; 4]
        && packet[TARGET_IP] == address
        && packet[TARGET_MAC] != PING_MARKER;
    (has_address || is_probe).then_some(mac)
}

fn format_mac(mac: MacOctets) -> String {
    cias_host::mac::Mac(mac).to_string()
}

enum ProbeResult {
    Free,
    /// With a message for the administrator.
    Conflict(String),
    /// The interface is gone or down.
    NoLink,
}

/// Refuses an `address` that this node is about to take, if another machine has it.
pub fn ensure_free(system: &System, site: &Site, interface: &str, address: Ipv4Addr) -> Result<()> {
    match probe(system, site, interface, address)? {
        ProbeResult::Free => {
            // Without the record, the address is only probed once more.
            record_if_failed(FREE_ADDRESS.write(&system.root, &(address, clock::monotonic())));
            Ok(())
        }
        ProbeResult::Conflict(conflict) => refuse(&system.root, conflict),
        ProbeResult::NoLink => Ok(()),
    }
}

/// Has [`ensure_free`] just passed? If the link has changed since, the switch port may block again,
/// and the steps that follow count on another probe to wait for it.
fn was_just_found_free(root: &Sysroot, address: Ipv4Addr) -> bool {
    FREE_ADDRESS.read(root).is_some_and(|(free, found_at)| {
        free == address
            && clock::since(found_at) < FREE_ADDRESS_LIFETIME
            && port_delay::forwarding_deadline(root) <= clock::monotonic()
    })
}

/// Checks whether another machine on the LAN of `interface` has `address`.
///
/// A switch port may block at first, and then silence proves nothing. So silence counts only once
/// another machine's packet has arrived, or once the forwarding delay must be over.
fn probe(system: &System, site: &Site, interface: &str, address: Ipv4Addr) -> Result<ProbeResult> {
    let Some(link) = EthernetLink::open_with_ethertype(interface, ETHERTYPE_ARP)? else {
        return Ok(ProbeResult::NoLink);
    };
    let own_macs = own_mac_addresses()?;

    // A reply from any of these proves that the switch port forwards.
    let mut neighbours = vec![site.network.gateway, site.network.vip, site.network.founder];
    neighbours.retain(|neighbour| *neighbour != address);
    let forwards_at = port_delay::forwarding_deadline(&system.root);

    let mut progress = ProbeProgress {
        is_forwarding: false,
        probes_left: PROBE_COUNT,
    };
    let mut has_logged_wait = false;
    while progress.probes_left > 0 {
        // Fails if this program was asked to stop meanwhile.
        system.runner.sleep(Duration::ZERO)?;
        link.send(&arp_probe(link.mac_address(), address))?;
        if !progress.is_forwarding {
            for neighbour in &neighbours {
                link.send(&arp_ping(link.mac_address(), *neighbour))?;
            }
        }

        let deadline = Instant::now() + REPLY_TIMEOUT;
        let mut saw_first_packet = false;
        while let Some(remaining) = deadline
            .checked_duration_since(Instant::now())
            .filter(|remaining| !remaining.is_zero())
        {
            match link.receive()? {
                ReceiveOutcome::Frame(packet) => {
                    let Some(from) = sender_mac(&packet).filter(|mac| !own_macs.contains(mac))
                    else {
                        continue;
                    };
                    if claimant(&packet, address).is_some() {
                        let conflict = conflict_message(address, &format_mac(from), site);
                        return Ok(ProbeResult::Conflict(conflict));
                    }
                    if !progress.is_forwarding {
                        saw_first_packet = true;
                        break;
                    }
                }
                ReceiveOutcome::Nothing => wait_for_packet(&link, remaining)?,
                ReceiveOutcome::LinkLost => return Ok(ProbeResult::NoLink),
            }
        }

        progress.count_probe(saw_first_packet, clock::monotonic() >= forwards_at);
        if !progress.is_forwarding && progress.probes_left == PROBE_COUNT && !has_logged_wait {
            has_logged_wait = true;
            log::info!(
                "nothing comes through {interface} yet, and a switch may pass nothing for the first {} s: waits for an answer before {address} counts as free",
                port_delay::MAX_FORWARDING_DELAY.as_secs()
            );
        }
    }
    Ok(ProbeResult::Free)
}

/// The MAC address of another machine on the LAN of `interface` that answers for `address`. Unlike
/// in [`ensure_free`], a machine that only probes for it does not count: nodes may probe at the
/// same time.
pub fn find_holder(interface: &str, address: Ipv4Addr) -> Result<Option<String>> {
    Ok(find_holders(interface, &[address], REPLY_TIMEOUT)?.remove(&address))
}

/// Like [`find_holder`], but takes half a second. For an address that this node has had for a long
/// time.
pub fn find_holder_quickly(address: Ipv4Addr) -> Result<Option<String>> {
    Ok(find_holders(BRIDGE, &[address], QUICK_REPLY_TIMEOUT)?.remove(&address))
}

/// The MAC address that answers for each address.
pub type AddressHolders = BTreeMap<Ipv4Addr, String>;

/// Like [`find_holder`], for many `addresses` in the time of one.
pub fn find_holders(
    interface: &str,
    addresses: &[Ipv4Addr],
    reply_timeout: Duration,
) -> Result<AddressHolders> {
    let mut holders = AddressHolders::new();
    let Some(link) = EthernetLink::open_with_ethertype(interface, ETHERTYPE_ARP)? else {
        return Ok(holders);
    };
    let own_macs = own_mac_addresses()?;

    for _ in 0..PROBE_COUNT {
        for address in addresses {
            link.send(&arp_ping(link.mac_address(), *address))?;
        }
        let deadline = Instant::now() + reply_timeout;
        while let Some(remaining) = deadline.checked_duration_since(Instant::now()) {
            match link.receive()? {
                ReceiveOutcome::Frame(packet) => {
                    if let Some(from) = sender_mac(&packet)
                        && !own_macs.contains(&from)
                        && let Some(address) = addresses
                            .iter()
                            .find(|address| packet[SENDER_IP] == address.octets())
                    {
                        holders.insert(*address, format_mac(from));
                    }
                }
                ReceiveOutcome::Nothing => wait_for_packet(&link, remaining)?,
                ReceiveOutcome::LinkLost => return Ok(holders),
            }
            if holders.len() == addresses.len() {
                return Ok(holders);
            }
        }
    }
    Ok(holders)
}

#[derive(Debug, PartialEq, Eq)]
struct ProbeProgress {
    /// Another machine's packet has come through the switch port.
    is_forwarding: bool,
    /// How many probes must still go unanswered before the address counts as free.
    probes_left: u32,
}

impl ProbeProgress {
    /// Counts a probe whose time is over. If this round `saw_first_packet` of another machine,
    /// earlier probes may have been lost. `delay_is_over` says that no switch blocks a port for
    /// this long.
    fn count_probe(&mut self, saw_first_packet: bool, delay_is_over: bool) {
        if saw_first_packet {
            *self = Self {
                is_forwarding: true,
                probes_left: PROBE_COUNT,
            };
        } else if self.is_forwarding || delay_is_over {
            self.probes_left -= 1;
        }
    }
}

fn wait_for_packet(link: &EthernetLink, remaining: Duration) -> Result<()> {
    let timeout =
        PollTimeout::try_from(remaining.as_millis().saturating_add(1)).unwrap_or(PollTimeout::MAX);
    match poll(&mut [PollFd::new(link.as_fd(), PollFlags::POLLIN)], timeout) {
        Ok(_) | Err(Errno::EINTR) => Ok(()),
        Err(error) => Err(error).context("waiting for answers"),
    }
}

/// The MAC addresses of all interfaces, since a bond may send with any of them.
fn own_mac_addresses() -> Result<Vec<MacOctets>> {
    let interfaces = nix::ifaddrs::getifaddrs().context("listing the NICs")?;
    Ok(interfaces
        .filter_map(|interface| interface.address?.as_link_addr()?.addr())
        .collect())
}

fn conflict_message(address: Ipv4Addr, holder: &str, site: &Site) -> String {
    let serial_hint = if let Some(serial) = &site.role.founder_serial
        && address == site.network.founder
    {
        format!(
            "; if that is a server of the same chassis, both have the serial number {serial}, and role.founder must pin one of them by a MAC address"
        )
    } else {
        String::new()
    };
    format!(
        "{address} is this node's address and the machine with the NIC {holder} answers for it: give that device another address, and this node goes on by itself; if it \
         belongs to another site with the same addresses, give one of the two sites other ones (nodes.addresses, or network.founder and nodes.rows, in site.toml) and reinstall it{serial_hint}"
    )
}

/// Fails because of the `conflict`. All refusals share one exit code, so this one leaves a record.
fn refuse<T>(root: &Sysroot, conflict: String) -> Result<T> {
    files::create_dir(&root.path(RUN_DIR), 0o755)?;
    let as_printed = text::lines(&conflict);
    files::write(&root.path(LAST_CONFLICT_FILE), as_printed, 0o644)?;
    Err(ErrorClass::Refused.error(conflict))
}

/// Whether `cias run` was refused with this `reason` because another device has the node's address.
pub fn was_refused_for_conflict(root: &Sysroot, reason: &str) -> bool {
    root.read_trimmed(LAST_CONFLICT_FILE)
        .is_some_and(|conflict| text::lines(reason).ends_with(&conflict))
}

/// Makes sure that no other machine has the node's address. If this step was done before, it only
/// warns: a node must not stop its services because a stranger was plugged in.
pub struct AddressConflictStep {
    site: Site,
}

pub const ADDRESS_CHECK_STEP_NAME: &str = "look whether the address is free";

impl AddressConflictStep {
    pub fn new(site: &Site) -> Self {
        Self { site: site.clone() }
    }

    /// Looks for another machine with the address. If this step was done before, the search is
    /// brief: it can only lead to a warning, and each boot and each repair waits for it.
    fn detect(&self, system: &System) -> Result<Option<String>> {
        let state = journal::read(&system.root)?.unwrap_or_default();
        let Some(identity) = state.identity else {
            return Ok(None);
        };
        if !system.root.exists(&format!("/sys/class/net/{BRIDGE}")) {
            return Ok(None);
        }

        if Self::was_done(system)? {
            let holder = find_holder_quickly(identity.address)?;
            return Ok(holder.map(|holder| conflict_message(identity.address, &holder, &self.site)));
        }
        if was_just_found_free(&system.root, identity.address) {
            return Ok(None);
        }
        match probe(system, &self.site, BRIDGE, identity.address)? {
            ProbeResult::Conflict(conflict) => Ok(Some(conflict)),
            ProbeResult::Free | ProbeResult::NoLink => Ok(None),
        }
    }

    fn was_done(system: &System) -> Result<bool> {
        let state = journal::read(&system.root)?.unwrap_or_default();
        Ok(state.stage(journal::PROVISION_STAGE).is_some_and(|stage| {
            stage
                .steps
                .iter()
                .any(|step| step.name == ADDRESS_CHECK_STEP_NAME && step.progress.is_done())
        }))
    }
}

impl Step for AddressConflictStep {
    fn name(&self) -> &'static str {
        ADDRESS_CHECK_STEP_NAME
    }

    fn check(&self, system: &System) -> Result<StepFinding> {
        let Some(conflict) = self.detect(system)? else {
            return Ok(StepFinding::done());
        };
        if Self::was_done(system)? {
            return Ok(StepFinding::warnings([conflict]));
        }
        Ok(StepFinding::todo(format!(
            "take the address off {BRIDGE} and wait, because {conflict}"
        )))
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let Some(conflict) = self.detect(system)? else {
            return Ok(Vec::new());
        };
        // The bridge stays up, so that the agent can find out when the address is free.
        let address = journal::read_identity(&system.root)?.address;
        release_address(system, address, &interfaces::local_addresses())?;
        refuse(&system.root, conflict)
    }
}

/// Removes `address` from each interface that has it according to `local_addresses`.
pub fn release_address(
    system: &System,
    address: Ipv4Addr,
    local_addresses: &[LocalAddress],
) -> Result<()> {
    for local in local_addresses
        .iter()
        .filter(|local| local.address == address)
    {
        let address = format!("{address}/{}", local.prefix);
        let delete = Command::new("ip").args(["addr", "del", &address, "dev", &local.interface]);
        system.runner.run(&delete)?;
    }
    Ok(())
}

/// Sends a gratuitous ARP on `interface`, which tells all machines that this one has `address`.
pub fn announce(interface: &str, address: Ipv4Addr) -> Result<()> {
    let Some(link) = EthernetLink::open_with_ethertype(interface, ETHERTYPE_ARP)? else {
        return Ok(());
    };
    let sender = (link.mac_address(), address);
    link.send(&arp_request(sender, ([0; 6], address)))?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use cias_host::testing::Tree;
    use cias_state::runtime::RuntimeStatus;

    use super::*;

    #[test]
    fn a_probe_counts_again_only_for_its_address_while_it_is_fresh_and_the_port_forwards() {
        let tree = Tree::from_text("/run/cias/\n");
        let root = tree.root();
        let (own, other) = (Ipv4Addr::new(10, 254, 0, 1), Ipv4Addr::new(10, 254, 0, 2));
        let now = clock::monotonic();
        let long_ago = now.saturating_sub(FREE_ADDRESS_LIFETIME);
        assert!(!was_just_found_free(&root, own));

        for (result, blocked_until, wanted) in [
            ((own, now), Some(0), true),
            ((other, now), Some(0), false),
            ((own, long_ago), Some(0), false),
            ((own, now), Some(now.as_secs() + 50), false),
            ((own, now), None, false),
        ] {
            let agent = RuntimeStatus {
                blocked_until,
                ..RuntimeStatus::of_this_process()
            };
            agent.write(&root).unwrap();
            FREE_ADDRESS.write(&root, &result).unwrap();
            assert_eq!(
                was_just_found_free(&root, own),
                wanted,
                "{result:?} {blocked_until:?}"
            );
        }
    }

    #[test]
    fn whoever_has_the_address_or_is_about_to_take_it_is_found() {
        let (me, other): (MacOctets, MacOctets) = ([2, 0, 0, 0, 0, 1], [2, 0, 0, 0, 0, 2]);
        let address = Ipv4Addr::new(10, 254, 0, 1);
        let packet = |kind: u8, from: MacOctets, sender: [u8; 4], target: [u8; 4]| {
            [
                &[0, 1, 8, 0, 6, 4, 0, kind][..],
                &from,
                &sender,
                &me,
                &target,
            ]
            .concat()
        };
        let ours = address.octets();
        let theirs = [10, 254, 0, 2];
        for (what, bytes, wanted) in [
            ("an answer", packet(2, other, ours, [0; 4]), Some(other)),
            ("an announcement", packet(1, other, ours, ours), Some(other)),
            (
                "somebody who asks for another",
                packet(1, other, ours, theirs),
                Some(other),
            ),
            ("another probe", packet(1, other, [0; 4], ours), Some(other)),
            (
                "an answer of another address",
                packet(2, other, theirs, ours),
                None,
            ),
            (
                "a question for the address",
                packet(1, other, theirs, ours),
                None,
            ),
            (
                "cut off",
                packet(2, other, ours, [0; 4])[..27].to_vec(),
                None,
            ),
            (
                "another protocol",
                [&[0, 1, 8, 1][..], &packet(2, other, ours, ours)[4..]].concat(),
                None,
            ),
            (
                "another node tries its port",
                arp_ping(other, address),
                None,
            ),
            ("our own probe", arp_probe(me, address), Some(me)),
        ] {
            assert_eq!(claimant(&bytes, address), wanted, "{what}");
        }
        let other_site = arp_probe(other, Ipv4Addr::new(10, 254, 0, 2));
        assert_eq!(
            (sender_mac(&other_site), sender_mac(&other_site[..20])),
            (Some(other), None)
        );
        let padded = [packet(2, other, ours, [0; 4]), vec![0; 18]].concat();
        assert_eq!(claimant(&padded, address), Some(other));
    }

    #[test]
    fn silence_counts_only_once_the_port_passes_something_or_has_had_its_time() {
        for (what, rounds, probes_left) in [
            ("the port was open all the time", vec![(false, true); 3], 0),
            ("it may be closed", vec![(false, false); 60], PROBE_COUNT),
            (
                "what was asked before the first answer may be lost",
                vec![(false, true), (false, true), (true, true)],
                PROBE_COUNT,
            ),
            (
                "somebody answers at once",
                vec![
                    (true, false),
                    (false, false),
                    (false, false),
                    (false, false),
                ],
                0,
            ),
        ] {
            let mut progress = ProbeProgress {
                is_forwarding: false,
                probes_left: PROBE_COUNT,
            };
            for (saw_first_packet, delay_is_over) in rounds {
                progress.count_probe(saw_first_packet, delay_is_over);
            }
            assert_eq!(progress.probes_left, probes_left, "{what}");
        }
    }
}
