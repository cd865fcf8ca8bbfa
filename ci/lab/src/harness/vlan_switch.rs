//! A stand-in for a switch with VLANs. The host's kernel may lack them, so the lab itself adds and
//! removes the tags.

use std::fs::File;
use std::io::{Read, Write};
use std::process::{self, Child};
use std::time::Duration;

use anyhow::{Context, Result};
use cias_host::runner::Command;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, socketpair};

use crate::net::LabNetwork;
use crate::wait;

/// A tag follows the two MAC addresses of a frame.
const TAG_OFFSET: usize = 12;

const MAX_FRAME_BYTES: usize = 1 << 16;

/// A bridge for tagged jumbo frames, and its access ports.
pub(crate) struct VlanSwitch<'n> {
    net: &'n LabNetwork,
    /// A `socat` for each tap device.
    relays: Vec<Child>,
}

impl<'n> VlanSwitch<'n> {
    pub(crate) fn new(net: &'n LabNetwork) -> Result<Self> {
        net.ip("link add trunk type bridge forward_delay 0 stp_state 0 mcast_snooping 0")?;
        // Otherwise the lab would answer untagged frames for its addresses in the LAN.
        net.ip("link set trunk arp off up")?;
        Ok(Self {
            net,
            relays: Vec::new(),
        })
    }

    /// Makes an interface a port that carries all VLANs with their tags.
    pub(crate) fn add_trunk_port(&self, name: &str) -> Result<()> {
        self.net
            .ip(&format!("link set {name} mtu 9000 master trunk"))
    }

    /// Makes the interface `name`, which has the frames of `vlan` without their tag.
    pub(crate) fn add_access_port(&mut self, name: &str, vlan: u16) -> Result<()> {
        let trunk_port = format!("trunk{vlan}");
        let tagged = self.open_tap(&trunk_port)?;
        let untagged = self.open_tap(name)?;
        self.add_trunk_port(&trunk_port)?;

        let [high, low] = vlan.to_be_bytes();
        let tag = [0x81, 0, high, low];
        spawn_forwarder(untagged.try_clone()?, tagged.try_clone()?, move |frame| {
            let (addresses, rest) = frame.split_at_checked(TAG_OFFSET)?;
            Some([addresses, &tag, rest].concat())
        });
        spawn_forwarder(tagged, untagged, move |frame| {
            let (addresses, rest) = frame.split_at_checked(TAG_OFFSET)?;
            Some([addresses, rest.strip_prefix(&tag)?].concat())
        });
        Ok(())
    }

    /// Makes a tap device. Each read or write of the returned socket is one frame.
    fn open_tap(&mut self, name: &str) -> Result<File> {
        let (ours, theirs) = socketpair(
            AddressFamily::Unix,
            SockType::SeqPacket,
            None,
            SockFlag::SOCK_CLOEXEC,
        )?;
        let [first, rest @ ..] = self.net.command_prefix();
        let relay = process::Command::new(first)
            .args(rest)
            .args(["socat", "-b", &MAX_FRAME_BYTES.to_string(), "FD:0"])
            .arg(format!("TUN,tun-type=tap,tun-name={name},iff-no-pi,iff-up"))
            .stdin(theirs)
            .spawn()
            .context("starting socat")?;
        self.relays.push(relay);

        let set_mtu = Command::new("ip").args(["link", "set", name, "mtu", "9000"]);
        wait::until(Duration::from_secs(30), || Ok(self.net.run(&set_mtu).ok()))?
            .with_context(|| format!("socat has not made the tap device {name}"))?;
        Ok(ours.into())
    }
}

/// Passes on what `convert` makes of each frame, until either socket is closed.
fn spawn_forwarder(
    mut from: File,
    mut to: File,
    convert: impl Fn(&[u8]) -> Option<Vec<u8>> + Send + 'static,
) {
    std::thread::spawn(move || -> std::io::Result<()> {
        let mut buffer = vec![0; MAX_FRAME_BYTES];
        while let length @ 1.. = from.read(&mut buffer)? {
            if let Some(frame) = convert(&buffer[..length]) {
                to.write_all(&frame)?;
            }
        }
        Ok(())
    });
}

impl Drop for VlanSwitch<'_> {
    fn drop(&mut self) {
        for relay in &mut self.relays {
            // A relay may have ended by itself, so errors are expected.
            let _ = relay.kill();
            let _ = relay.wait();
        }
    }
}
