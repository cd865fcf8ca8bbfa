//! Does another machine answer for this node's address? Two sites on one wire with the same addresses would
//! fight over them, and each would take the other's guests and storage for its own.
//!
//! As in RFC 5227, the question names no address of the sender, so that nobody learns a wrong one.

use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::election::link::{Link, Received};
use crate::host::outcome::Class;
use crate::host::runner::Command;
use crate::host::system::System;
use crate::site::{Site, installed};
use crate::state::step::{Finding, Step};
use crate::state::{journal, port_delay};

/// The port that carries the address.
const BRIDGE: &str = "vmbr0";

/// Address resolution (RFC 826).
const ETHERTYPE: u16 = 0x0806;

/// How often it is asked: one question may be lost.
const QUESTIONS: u32 = 3;

/// How long after each question an answer is awaited.
const PATIENCE: Duration = Duration::from_millis(700);

/// The same in a [`glance`].
const GLANCE: Duration = Duration::from_millis(150);

/// An Ethernet address.
type Mac = [u8; 6];

/// The head of a question: Ethernet, IPv4, addresses of six and four bytes, operation 1.
const HEAD: [u8; 8] = [0, 1, 8, 0, 6, 4, 0, 1];

/// The wanted Ethernet address in a [`knock`].
const KNOCK: Mac = [0xff; 6];

fn question(from: Mac, address: Ipv4Addr) -> Vec<u8> {
    [&HEAD[..], &from, &[0; 4], &[0; 6], &address.octets()].concat()
}

/// A question that only wants an answer. The field that a probe leaves empty tells it from one
/// of a machine that is about to take the address.
fn knock(from: Mac, address: Ipv4Addr) -> Vec<u8> {
    [&HEAD[..], &from, &[0; 4], &KNOCK, &address.octets()].concat()
}

/// Who sent this packet, if it is one of address resolution.
fn sender(packet: &[u8]) -> Option<Mac> {
    let (kind, rest) = packet.get(..28)?.split_at(8);
    (kind[..7] == HEAD[..7]).then(|| rest.first_chunk().copied())?
}

/// Who says in this packet that it has the address, or is about to take it.
fn claims(packet: &[u8], address: Ipv4Addr) -> Option<Mac> {
    let wanted = address.octets();
    let mac = sender(packet)?;
    let kind = packet[7];
    let sender = &packet[14..18];
    let target = &packet[24..28];
    let is_probe = kind == 1 && sender == [0; 4] && target == wanted && packet[18..24] != KNOCK;
    (sender == wanted || is_probe).then_some(mac)
}

/// Looks whether another machine on the wire of the port `name` has `address`, and returns the sentence for
/// people if one has.
///
/// A switch port may pass nothing at first, and then silence proves nothing. If `surely`, silence counts only
/// once another machine's packet came through the port, or once the port must be open.
pub fn find(
    system: &System,
    name: &str,
    address: Ipv4Addr,
    surely: bool,
) -> Result<Option<String>> {
    let Some(link) = Link::of_type(name, ETHERTYPE)? else {
        return Ok(None);
    };
    let own = own_addresses()?;
    let site = installed::load(&system.root).ok();
    // An answer of any of these proves that the port passes packets.
    let others: Vec<Ipv4Addr> = site
        .as_ref()
        .map_or(Vec::new(), |site| {
            vec![site.network.gateway, site.network.vip, site.network.founder]
        })
        .into_iter()
        .filter(|other| *other != address)
        .collect();
    let opens = if surely {
        port_delay::until(&system.root)
    } else {
        Duration::ZERO
    };
    let mut port = Port {
        is_open: false,
        questions: QUESTIONS,
    };
    let mut is_told = false;
    while port.questions > 0 {
        // Fails if this program was asked to stop meanwhile.
        system.runner.sleep(Duration::ZERO)?;
        link.send(&question(link.address(), address))?;
        for other in others.iter().filter(|_| !port.is_open) {
            link.send(&knock(link.address(), *other))?;
        }
        let end = Instant::now() + PATIENCE;
        let mut opened = false;
        while let Some(left) = end
            .checked_duration_since(Instant::now())
            .filter(|left| !left.is_zero())
        {
            match link.receive()? {
                Received::Frame(packet) => {
                    let Some(from) = sender(&packet).filter(|mac| !own.contains(mac)) else {
                        continue;
                    };
                    if claims(&packet, address).is_some() {
                        let holder = from.map(|byte| format!("{byte:02x}")).join(":");
                        return Ok(Some(sentence(address, &holder, site.as_ref())));
                    }
                    opened = !port.is_open;
                    if opened {
                        break;
                    }
                }
                Received::Nothing => wait(&link, left)?,
                Received::Lost => return Ok(None),
            }
        }
        port.asked(opened, port_delay::now() >= opens);
        if !port.is_open && port.questions == QUESTIONS && !is_told {
            is_told = true;
            system.log.say(&format!(
                "nothing comes through {name} yet, and a switch may pass nothing for the first {} s: waits for an answer before {address} counts as free",
                port_delay::LONGEST.as_secs()
            ));
        }
    }
    Ok(None)
}

/// The Ethernet address of the other machine on the wire of the port `name` that answers for `address`. Unlike in
/// [`find`], one that only asks for it does not count: nodes may ask at the same time.
pub fn holder(name: &str, address: Ipv4Addr) -> Result<Option<String>> {
    holder_within(name, address, PATIENCE)
}

/// The same in half a second, for an address that this node has had for long.
pub fn glance(address: Ipv4Addr) -> Result<Option<String>> {
    holder_within(BRIDGE, address, GLANCE)
}

fn holder_within(name: &str, address: Ipv4Addr, patience: Duration) -> Result<Option<String>> {
    let Some(link) = Link::of_type(name, ETHERTYPE)? else {
        return Ok(None);
    };
    let own = own_addresses()?;
    for _ in 0..QUESTIONS {
        link.send(&knock(link.address(), address))?;
        let end = Instant::now() + patience;
        while let Some(left) = end.checked_duration_since(Instant::now()) {
            match link.receive()? {
                Received::Frame(packet) => {
                    let from = sender(&packet).filter(|_| packet[14..18] == address.octets());
                    if let Some(from) = from.filter(|mac| !own.contains(mac)) {
                        return Ok(Some(from.map(|byte| format!("{byte:02x}")).join(":")));
                    }
                }
                Received::Nothing => wait(&link, left)?,
                Received::Lost => return Ok(None),
            }
        }
    }
    Ok(None)
}

/// What is known about the port.
#[derive(Debug, PartialEq, Eq)]
struct Port {
    /// Another machine's packet came through it.
    is_open: bool,
    /// How many questions must still go unanswered before the address counts as free.
    questions: u32,
}

impl Port {
    /// Counts a question whose time is over. `opened`: the first packet of another machine came meanwhile, so
    /// earlier questions may be lost. `must_pass`: no switch keeps a port closed for so long.
    fn asked(&mut self, opened: bool, must_pass: bool) {
        if opened {
            *self = Self {
                is_open: true,
                questions: QUESTIONS,
            };
        } else if self.is_open || must_pass {
            self.questions -= 1;
        }
    }
}

fn wait(link: &Link, left: Duration) -> Result<()> {
    let timeout =
        PollTimeout::try_from(left.as_millis().saturating_add(1)).unwrap_or(PollTimeout::MAX);
    match poll(&mut [PollFd::new(link.as_fd(), PollFlags::POLLIN)], timeout) {
        Ok(_) | Err(Errno::EINTR) => Ok(()),
        Err(error) => Err(error).context("waiting for answers"),
    }
}

/// The Ethernet addresses of all ports, since a bond may send by any.
fn own_addresses() -> Result<Vec<Mac>> {
    let ports = nix::ifaddrs::getifaddrs().context("listing the network ports")?;
    Ok(ports
        .filter_map(|port| port.address?.as_link_addr()?.addr())
        .collect())
}

fn sentence(address: Ipv4Addr, holder: &str, site: Option<&Site>) -> String {
    let serial = site.and_then(|site| {
        site.role
            .founder_serial
            .as_ref()
            .filter(|_| address == site.network.founder)
    });
    let shared = serial.map_or(String::new(), |serial| {
        format!(
            "; if that is a server of the same chassis, both have the serial number {serial}, and role.founder must pin one of them by a MAC address"
        )
    });
    format!(
        "{address} is this node's address and the machine with the network port {holder} answers for it: another site on this wire may use the same \
         addresses; give one of the two sites other ones (network.founder and nodes.rows in site.toml) and install it anew, or take that machine off the wire{shared}"
    )
}

/// Makes sure that nobody else has the node's address. If this step was done before, it only warns: a node
/// must not end its services because a stranger was plugged in.
pub struct Alone;

/// The step's name.
pub const STEP: &str = "look whether the address is free";

impl Alone {
    /// Looks for another machine with the address. If this step was done before, it does not wait until
    /// silence proves anything.
    fn look(system: &System) -> Result<Option<String>> {
        let state = journal::read(&system.root)?.unwrap_or_default();
        let Some(place) = state.place else {
            return Ok(None);
        };
        if !system.root.has(&format!("/sys/class/net/{BRIDGE}")) {
            return Ok(None);
        }
        find(system, BRIDGE, place.address, !Self::was_done(system)?)
    }

    fn was_done(system: &System) -> Result<bool> {
        let state = journal::read(&system.root)?.unwrap_or_default();
        Ok(state.stage(journal::PROVISION).is_some_and(|stage| {
            stage
                .steps
                .iter()
                .any(|step| step.name == STEP && step.progress.is_done())
        }))
    }
}

impl Step for Alone {
    fn name(&self) -> &'static str {
        STEP
    }

    fn check(&self, system: &System) -> Result<Finding> {
        let Some(found) = Self::look(system)? else {
            return Ok(Finding::done());
        };
        if Self::was_done(system)? {
            return Ok(Finding {
                todo: Vec::new(),
                warnings: vec![found],
            });
        }
        Ok(Finding::todo(format!(
            "take {BRIDGE} down and stop, because {found}"
        )))
    }

    fn apply(&self, system: &System) -> Result<Vec<String>> {
        let Some(found) = Self::look(system)? else {
            return Ok(Vec::new());
        };
        system.runner.run(&Command::new("ifdown").arg(BRIDGE))?;
        Err(Class::Refused.error(format!(
            "{found}; {BRIDGE} was taken down, `ifup {BRIDGE}` brings it up again"
        )))
    }
}

/// Tells all machines on `port` that this one has `address`.
pub fn announce(port: &str, address: Ipv4Addr) -> Result<()> {
    let Some(link) = Link::of_type(port, ETHERTYPE)? else {
        return Ok(());
    };
    link.send(
        &[
            &HEAD[..],
            &link.address(),
            &address.octets(),
            &[0; 6],
            &address.octets(),
        ]
        .concat(),
    )
    .map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_has_the_address_or_is_about_to_take_it_is_found() {
        let (me, other): (Mac, Mac) = ([2, 0, 0, 0, 0, 1], [2, 0, 0, 0, 0, 2]);
        let address = Ipv4Addr::new(10, 254, 0, 1);
        let packet = |kind: u8, from: Mac, sender: [u8; 4], target: [u8; 4]| {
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
            ("another node tries its port", knock(other, address), None),
            ("our own probe", question(me, address), Some(me)),
        ] {
            assert_eq!(claims(&bytes, address), wanted, "{what}");
        }
        let other_site = question(other, Ipv4Addr::new(10, 254, 0, 2));
        assert_eq!(
            (sender(&other_site), sender(&other_site[..20])),
            (Some(other), None)
        );
        let padded = [packet(2, other, ours, [0; 4]), vec![0; 18]].concat();
        assert_eq!(claims(&padded, address), Some(other));
    }

    #[test]
    fn silence_counts_only_once_the_port_passes_something_or_has_had_its_time() {
        for (what, looks, questions) in [
            ("the port was open all the time", vec![(false, true); 3], 0),
            ("it may be closed", vec![(false, false); 60], QUESTIONS),
            (
                "what was asked before the first answer may be lost",
                vec![(false, true), (false, true), (true, true)],
                QUESTIONS,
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
            let mut port = Port {
                is_open: false,
                questions: QUESTIONS,
            };
            for (opened, must_pass) in looks {
                port.asked(opened, must_pass);
            }
            assert_eq!(port.questions, questions, "{what}");
        }
    }
}
