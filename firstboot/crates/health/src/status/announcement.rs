//! Broadcasts this server's progress, for the status pages and `cias-builder watch`.

use std::net::{Ipv4Addr, UdpSocket};
use std::time::Duration;

use anyhow::{Context, Result};
use cias_machine::facts::ServerFacts;
use cias_site::{STATUS_PAGE_PORT, Site};
use cias_status_page::announcement::Announcement;
use nix::sys::socket::{setsockopt, sockopt};

pub(super) const ANNOUNCEMENT_INTERVAL: Duration = Duration::from_secs(2);

pub(super) fn broadcast(announcement: &Announcement, site: &Site, interface: &str) -> Result<()> {
    let datagram = announcement.encode(&site.secrets.key)?;
    let send = || {
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        socket.set_broadcast(true)?;
        setsockopt(&socket, sockopt::BindToDevice, &interface.into())?;
        socket.send_to(&datagram, (Ipv4Addr::BROADCAST, STATUS_PAGE_PORT))
    };

    send().with_context(|| format!("announcing this server's progress on {interface}"))?;
    Ok(())
}

/// The MAC address by which a server is known before and after its installation.
pub(super) fn lowest_mac(facts: &ServerFacts) -> Result<String> {
    let macs = facts.hardware_id().macs;
    macs.into_iter().min().context("found no NIC to use")
}
