//! Discovery, election and offer: how servers without an address find each other on layer 2
//! (docs/cluster.md).
//!
//! [`frame`] defines what goes over the wire, [`state`] makes the decisions, and [`ledger`] remembers which
//! machine got which address. None of them touches a socket, a clock or a file: the caller brings frames and
//! the time, and carries out what comes back. So `cias simulate` runs the same code as a node.
//!
//! Every frame is signed with a key derived from the site's. As signed frames can be recorded and replayed, a
//! frame only changes anything if it echoes a number that the listener sent in the last seconds
//! ([`freshness`]). Any other frame is only a reason to ask for a proof.

pub mod frame;
pub mod freshness;
pub mod ledger;
pub mod link;
pub mod output;
mod peers;
pub mod rank;
pub mod simulate;
pub mod state;
pub mod timing;
mod wire;

use std::fmt;
use std::fs::File;
use std::io::Read;

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// Local experimental Ethernet type (IEEE 802, 0x88B5).
pub const ETHERTYPE: u16 = 0x88B5;

/// Identifies a machine on the wire, whatever else changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct MachineId(pub [u8; 16]);

impl MachineId {
    /// A hash of the lowest permanent MAC address. No two machines on a segment share one; serial numbers are
    /// less trustworthy. `None` for a machine without a port.
    pub fn of(macs: &[String]) -> Option<Self> {
        let lowest = macs.iter().map(|mac| mac.to_ascii_lowercase()).min()?;
        let digest = Sha256::new()
            .chain_update("cias machine ")
            .chain_update(lowest)
            .finalize();
        digest[..16].try_into().ok().map(Self)
    }
}

impl fmt::Display for MachineId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(out, "{byte:02x}"))
    }
}

impl From<MachineId> for String {
    fn from(id: MachineId) -> Self {
        id.to_string()
    }
}

impl TryFrom<String> for MachineId {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let wrong = || format!("found {text:?}, wanted 32 hexadecimal digits");
        let digits: Vec<u8> = text
            .chars()
            .map(|c| c.to_digit(16).and_then(|digit| u8::try_from(digit).ok()))
            .collect::<Option<_>>()
            .ok_or_else(wrong)?;
        let bytes: Vec<u8> = digits
            .chunks(2)
            .map(|pair| pair.iter().fold(0, |sum, digit| sum << 4 | digit))
            .collect();
        let exact = (digits.len() == 32)
            .then(|| bytes.try_into().ok())
            .flatten();
        exact.map(Self).ok_or_else(wrong)
    }
}

/// A number sent only once: a machine that echoes it has heard it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Nonce(pub u64);

/// Draws nonces. They must not repeat, or a replayed frame counts as new.
pub type Draw = Box<dyn FnMut() -> Nonce + Send>;

/// Draws unpredictable nonces that do not repeat. They derive from one secret that the kernel draws now, so
/// no later read can fail.
pub fn nonces() -> Result<Draw> {
    let mut secret = [0; 32];
    File::open("/dev/urandom")
        .and_then(|mut source| source.read_exact(&mut secret))
        .context("reading /dev/urandom")?;
    let mut count = 0_u64;
    Ok(Box::new(move || {
        count += 1;
        let digest = Sha256::new()
            .chain_update(secret)
            .chain_update(count.to_be_bytes())
            .finalize();
        Nonce(
            digest
                .iter()
                .take(8)
                .fold(0, |sum, byte| sum << 8 | u64::from(*byte)),
        )
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nonces_do_not_repeat_nor_follow_from_each_other() {
        let mut one = nonces().unwrap();
        let mut two = nonces().unwrap();
        let drawn: std::collections::HashSet<Nonce> =
            (0..1000).flat_map(|_| [one(), two()]).collect();
        assert_eq!(drawn.len(), 2000);
    }

    #[test]
    fn a_machine_is_known_by_its_lowest_address_in_any_spelling() {
        let of = |macs: &[&str]| {
            MachineId::of(&macs.iter().map(|mac| (*mac).to_owned()).collect::<Vec<_>>())
        };
        let id = of(&["52:54:00:00:00:0a"]).unwrap();
        assert_eq!(of(&["52:54:00:00:00:FF", "52:54:00:00:00:0A"]), Some(id));
        assert_ne!(of(&["52:54:00:00:00:0b"]), Some(id));
        assert_eq!(of(&[]), None);
        assert_eq!(MachineId::try_from(id.to_string()), Ok(id));
        for wrong in [
            "",
            "00",
            "zz000000000000000000000000000000",
            &"0".repeat(34),
        ] {
            assert!(MachineId::try_from(wrong.to_owned()).is_err(), "{wrong}");
        }
    }
}
