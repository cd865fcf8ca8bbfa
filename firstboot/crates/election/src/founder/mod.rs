//! The founder's election: how servers without an address find each other on layer 2, choose the
//! one that creates the cluster, and get their addresses and names from its Master
//! (docs/dev/joining.md).
//!
//! [`frame`] defines what goes over the wire, [`state`] makes the decisions, and [`ledger`]
//! remembers which server got which address. None of them touches a socket, a clock or a file: the
//! caller brings frames and the time, and executes what comes back. So `cias simulate` runs the
//! same code as a node.
//!
//! Every frame is signed with a key derived from the site's. Signed frames can still be recorded
//! and replayed, so a frame changes something only if it echoes a nonce that the receiver sent in
//! the last few seconds ([`freshness`]). Such a frame is called a proof. Any other frame is only a
//! reason to challenge its sender for one.

pub mod frame;
pub(crate) mod freshness;
pub mod ledger;
pub mod link;
pub mod output;
mod peers;
pub mod rank;
pub mod refusal;
pub mod simulate;
pub mod state;
pub mod timing;
pub mod trailer;
mod wire;

use std::fmt;

use anyhow::Result;
use cias_host::{hex, random};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The first local experimental Ethernet type of IEEE 802.
pub const DISCOVERY_ETHERTYPE: u16 = 0x88B5;

/// Identifies a server on the wire, whatever else about it changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct MachineId(pub [u8; 16]);

impl MachineId {
    /// A hash of the lowest permanent MAC address. No two servers on a segment share one, whereas
    /// serial numbers are less trustworthy. `None` for a server without a NIC.
    pub fn from_macs(macs: &[String]) -> Option<Self> {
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
        out.write_str(&hex::encode(self.0))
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
        hex::decode(&text)
            .map(Self)
            .ok_or_else(|| format!("found {text:?}, wanted 32 hexadecimal digits"))
    }
}

/// A number that is sent only once. Whoever echoes it must have heard it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Nonce(pub u64);

/// Produces nonces. They must never repeat, or a replayed frame would count as fresh.
pub type NonceSource = Box<dyn FnMut() -> Nonce + Send>;

/// Unpredictable nonces that do not repeat. All derive from one secret that is drawn now, so
/// producing one cannot fail later.
pub fn random_nonces() -> Result<NonceSource> {
    let secret = random::bytes::<32>()?;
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
        let mut one = random_nonces().unwrap();
        let mut two = random_nonces().unwrap();
        let drawn: std::collections::HashSet<Nonce> =
            (0..1000).flat_map(|_| [one(), two()]).collect();
        assert_eq!(drawn.len(), 2000);
    }

    #[test]
    fn a_machine_is_known_by_its_lowest_address_in_any_spelling() {
        let of = |macs: &[&str]| {
            MachineId::from_macs(&macs.iter().map(|mac| (*mac).to_owned()).collect::<Vec<_>>())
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
