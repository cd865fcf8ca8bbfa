//! Finds out which NICs share a network with the bond's active one, and where the LAN's hosts are.
//!
//! A NIC that receives the active NIC's broadcasts is on its network. That needs no other host, so
//! it works before the gateway VM exists. Nodes are never asked by ARP, because Linux answers for
//! its addresses on every network that it is cabled to.
//!
//! Where taps may be deaf, only the active NIC is sure to hear, through the bridge. A standby NIC is
//! then on its network if it receives that NIC's broadcasts.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, Result};
use cias_election::founder::DISCOVERY_ETHERTYPE;
use cias_election::founder::frame::{FrameBody, FrameCodec};
use cias_election::founder::rank::DiscoveryPhase;
use cias_host::interfaces::{self, BOND, BRIDGE};
use cias_host::mac::Mac;
use cias_host::nic_tap::{NicTap, TappedFrame};
use cias_host::system::Sysroot;
use cias_platform::network;
use cias_site::Site;

use super::bridge_listener::BridgeListener;
use super::{activate, attribute};
use crate::address_conflict::{ETHERTYPE_ARP, SENDER_IP, arp_ping};

/// The signs of the LAN on a NIC. They compare in the order of the fields, the surest first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LanSigns {
    /// A signed frame from a node of the site.
    pub node: bool,
    pub gateway: bool,
    pub upstream_router: bool,
}

impl LanSigns {
    pub fn any(self) -> bool {
        self != Self::default()
    }
}

/// What one NIC has received.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reception {
    /// It is the active NIC, or has received a broadcast from it.
    pub is_with_active: bool,
    pub signs: LanSigns,
}

struct ProbedNic {
    name: String,
    permanent_mac: Mac,
    tap: NicTap,
}

/// A probe is valid for as long as the same NIC is active.
pub struct NicProbe {
    nics: Vec<ProbedNic>,
    active: Option<String>,
    /// Only where taps may be deaf.
    bridge: Option<BridgeListener>,
    bond_mac: Mac,
    bridge_mac: Option<Mac>,
    gateway: Ipv4Addr,
    upstream_router: Option<Ipv4Addr>,
    codec: FrameCodec,
    /// Marks the active NIC's requests, in the place of their padding.
    token: [u8; 8],
    is_first_round: bool,
}

impl NicProbe {
    /// Starts to listen on `nics`, each of which is a name and a permanent MAC address.
    pub fn open(
        root: &Sysroot,
        site: &Site,
        active: Option<&str>,
        nics: &[(&str, &str)],
    ) -> Result<Self> {
        let vlan = interfaces::configured_vlan(root);
        let mut probed = Vec::new();
        for &(name, mac) in nics {
            probed.push(ProbedNic {
                name: name.to_owned(),
                permanent_mac: mac
                    .parse()
                    .with_context(|| format!("reading the address of {name}"))?,
                tap: NicTap::open(name, vlan, [ETHERTYPE_ARP, DISCOVERY_ETHERTYPE])?,
            });
        }

        let may_be_deaf = vlan.is_some() && !network::of(root).taps_see_stripped_frames;
        let bridge = if may_be_deaf {
            BridgeListener::open()?
        } else {
            None
        };

        let mac_of = |interface| attribute(root, interface, "address")?.parse::<Mac>().ok();
        Ok(Self {
            nics: probed,
            bridge,
            active: active.map(ToOwned::to_owned),
            bond_mac: mac_of(BOND).with_context(|| format!("reading the address of {BOND}"))?,
            bridge_mac: mac_of(BRIDGE),
            gateway: site.network.gateway,
            upstream_router: site.network.wan_gateway,
            codec: FrameCodec::new(&site.secrets.key)?,
            token: cias_host::random::bytes()?,
            is_first_round: true,
        })
    }

    /// Sends one round of requests, waits for `duration`, and adds what has arrived to `received`.
    pub fn run_round(
        &mut self,
        duration: Duration,
        received: &mut BTreeMap<String, Reception>,
    ) -> Result<()> {
        // Some NICs, such as Intel's X710, drop frames that come from their own address, which in
        // a bond is the bond's.
        let needs_alias = received
            .values()
            .any(|nic| nic.signs.any() && !nic.is_with_active);

        for nic in &self.nics {
            let reception = received.entry(nic.name.clone()).or_default();
            if self.active.as_ref() == Some(&nic.name) {
                reception.is_with_active = true;
                self.ask_routers(nic, self.bond_mac, &self.token)?;
                if needs_alias && !self.is_first_round {
                    self.ask_routers(nic, alias_of(nic.permanent_mac), &self.token)?;
                }
            } else if !reception.is_with_active && !self.is_first_round {
                self.ask_routers(nic, self.standby_source(nic), &[])?;
            }
        }
        if let Some(bridge) = &self.bridge {
            bridge.ask(self.routers())?;
        }
        self.is_first_round = false;

        std::thread::sleep(duration);
        for nic in &self.nics {
            for frame in nic.tap.receive()? {
                self.note(&frame, received.entry(nic.name.clone()).or_default());
            }
        }
        self.note_frames_of_bridge(received)
    }

    fn note_frames_of_bridge(&self, received: &mut BTreeMap<String, Reception>) -> Result<()> {
        let (Some(bridge), Some(active)) = (&self.bridge, &self.active) else {
            return Ok(());
        };
        for (ethertype, payload) in bridge.receive()? {
            self.note_signs(
                ethertype,
                &payload,
                &mut received.entry(active.clone()).or_default().signs,
            );
            for nic in &self.nics {
                if payload.starts_with(&arp_ping(self.standby_source(nic).0, self.gateway)) {
                    received.entry(nic.name.clone()).or_default().is_with_active = true;
                }
            }
        }
        Ok(())
    }

    /// Where taps may be deaf, makes the standby `nic` the active one for `duration`, and adds what
    /// it hears to `signs`. That interrupts the server's own traffic.
    pub fn listen_through(
        &self,
        root: &Sysroot,
        nic: &str,
        duration: Duration,
        signs: &mut LanSigns,
    ) -> Result<()> {
        let (Some(bridge), Some(active)) = (&self.bridge, &self.active) else {
            return Ok(());
        };
        // The frames that are waiting after a change may have come through either NIC.
        let change_to = |name| {
            activate(root, name)?;
            bridge.receive().map(drop)
        };

        change_to(nic)?;
        bridge.ask(self.routers())?;
        std::thread::sleep(duration);
        for (ethertype, payload) in bridge.receive()? {
            self.note_signs(ethertype, &payload, signs);
        }
        change_to(active)
    }

    fn routers(&self) -> impl Iterator<Item = Ipv4Addr> {
        std::iter::once(self.gateway).chain(self.upstream_router)
    }

    /// A frame with the node's address would draw its traffic to a NIC that drops it.
    fn standby_source(&self, nic: &ProbedNic) -> Mac {
        if self.is_own(nic.permanent_mac) {
            alias_of(nic.permanent_mac)
        } else {
            nic.permanent_mac
        }
    }

    fn is_own(&self, mac: Mac) -> bool {
        mac == self.bond_mac || Some(mac) == self.bridge_mac
    }

    fn ask_routers(&self, nic: &ProbedNic, source: Mac, padding: &[u8]) -> Result<()> {
        for router in self.routers() {
            let mut payload = arp_ping(source.0, router);
            payload.extend(padding);
            nic.tap.broadcast(&TappedFrame {
                source,
                ethertype: ETHERTYPE_ARP,
                payload,
            })?;
        }
        Ok(())
    }

    fn note(&self, frame: &TappedFrame, reception: &mut Reception) {
        let payload = &frame.payload;
        if frame.ethertype == ETHERTYPE_ARP {
            // A router may reuse a request for its reply, which goes to one NIC and proves nothing.
            reception.is_with_active |= is_arp_from(payload, Ipv4Addr::UNSPECIFIED)
                && payload
                    .windows(self.token.len())
                    .any(|part| part == self.token);
        } else if self.is_own(frame.source) {
            // The agent's own frames also pass a switch that filters ARP.
            reception.is_with_active = true;
            return;
        }
        self.note_signs(frame.ethertype, payload, &mut reception.signs);
    }

    fn note_signs(&self, ethertype: u16, payload: &[u8], signs: &mut LanSigns) {
        if ethertype == ETHERTYPE_ARP {
            signs.gateway |= is_arp_from(payload, self.gateway);
            signs.upstream_router |= self
                .upstream_router
                .is_some_and(|router| is_arp_from(payload, router));
        } else if let Ok(decoded) = self.codec.decode(payload)
            && let FrameBody::Hello(hello) = decoded.body
        {
            // A server that has not joined yet may itself be on the wrong network.
            signs.node |= matches!(
                hello.rank.phase,
                DiscoveryPhase::Serving | DiscoveryPhase::Member
            );
        }
    }
}

fn is_arp_from(packet: &[u8], address: Ipv4Addr) -> bool {
    packet.get(SENDER_IP) == Some(&address.octets()[..])
}

/// A locally administered address that differs from `mac`, and is as unique.
fn alias_of(mut mac: Mac) -> Mac {
    mac.0[0] = (mac.0[0] | 0b10) ^ 0b100;
    mac
}
