//! How a server that cannot be asked yet tells the status pages how far it has got: by a UDP
//! broadcast, which needs no address of its own. An announcement is an HMAC of the site key,
//! followed by JSON. It is only ever shown.

use std::net::{Ipv4Addr, UdpSocket};
use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::signed_channel::site_hmac;
use cias_host::text::truncate;
use cias_machine::facts::ServerFacts;
use cias_site::{STATUS_PAGE_PORT, Site};
use cias_status_page::readings::ServerProgress;
use hmac::{Hmac, Mac};
use nix::sys::socket::{setsockopt, sockopt};
use serde::{Deserialize, Serialize};
use sha2::Sha256;

pub(super) const ANNOUNCEMENT_INTERVAL: Duration = Duration::from_secs(2);

/// Part of the wire format: the key is derived from this text.
const KEY_PURPOSE: &str = "cias status announcement";

const TAG_BYTES: usize = 32;

/// Keeps an announcement within one frame.
const MAX_REASON_CHARS: usize = 400;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Announcement {
    /// The server's lowest MAC address, which stays the same when it gets its name.
    pub(super) mac: String,
    pub(super) progress: ServerProgress,
}

impl Announcement {
    pub(super) fn new(mac: &str, mut progress: ServerProgress) -> Self {
        if let Some(setup) = &mut progress.setup {
            let reason = setup.reason.take();
            setup.reason = reason.map(|reason| truncate(reason, MAX_REASON_CHARS));
        }
        Self {
            mac: mac.to_owned(),
            progress,
        }
    }

    fn encode(&self, site: &Site) -> Result<Vec<u8>> {
        let json = serde_json::to_vec(self)?;
        let tag = signer(site)?.chain_update(&json).finalize().into_bytes();
        Ok([&tag[..], &json].concat())
    }

    /// `None` for a datagram that is not an announcement of this site.
    pub(super) fn decode(datagram: &[u8], site: &Site) -> Option<Self> {
        let (tag, json) = datagram.split_at_checked(TAG_BYTES)?;
        signer(site)
            .ok()?
            .chain_update(json)
            .verify_slice(tag)
            .ok()?;
        serde_json::from_slice(json).ok()
    }

    pub(super) fn broadcast(&self, site: &Site, interface: &str) -> Result<()> {
        let datagram = self.encode(site)?;
        let send = || {
            let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
            socket.set_broadcast(true)?;
            setsockopt(&socket, sockopt::BindToDevice, &interface.into())?;
            socket.send_to(&datagram, (Ipv4Addr::BROADCAST, STATUS_PAGE_PORT))
        };

        send().with_context(|| format!("announcing this server's progress on {interface}"))?;
        Ok(())
    }
}

/// The MAC address by which a server is known before and after its installation.
pub(super) fn lowest_mac(facts: &ServerFacts) -> Result<String> {
    let macs = facts.hardware_id().macs;
    macs.into_iter().min().context("found no NIC to use")
}

fn signer(site: &Site) -> Result<Hmac<Sha256>> {
    site_hmac(&site.secrets.key, KEY_PURPOSE)
}

#[cfg(test)]
mod tests {
    use cias_site::testing::example_site;

    use super::*;

    #[test]
    fn only_an_intact_announcement_of_the_same_site_is_read() {
        let site = example_site();
        let mut other_site = site.clone();
        other_site.secrets.key = "01".repeat(32);
        let announcement = Announcement::new("02:00:00:00:00:01", ServerProgress::default());
        let datagram = announcement.encode(&site).unwrap();

        assert_eq!(
            Announcement::decode(&datagram, &site).unwrap().mac,
            announcement.mac
        );
        assert!(Announcement::decode(&datagram, &other_site).is_none());
        assert!(Announcement::decode(&[&datagram[..], b" "].concat(), &site).is_none());
        assert!(Announcement::decode(b"", &site).is_none());
    }
}
