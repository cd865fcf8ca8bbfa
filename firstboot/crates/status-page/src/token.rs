//! The token that opens the whole status page. Guests share the nodes' network, and one behind a
//! node's NAT even has that node's address, so neither proves anything.

use anyhow::Result;
use cias_host::hex;
use cias_host::signed_channel::site_hmac;
use cias_host::system::Sysroot;
use hmac::Mac;
use hmac::digest::CtOutput;
use sha2::{Digest, Sha256};

/// The collector writes the token here, for root and for the page's server.
pub const TOKEN_FILE: &str = "/run/cias/status-page.token";

/// The token is derived from this text, and users keep it in bookmarks and in Prometheus.
const KEY_PURPOSE: &str = "cias status page";
const TOKEN_BYTES: usize = 16;

/// It has neither `Debug` nor `Display`, which keeps it out of logs.
#[derive(Clone)]
pub struct PageToken(String);

impl PageToken {
    /// A new site key yields a new token, and the token reveals nothing of the key.
    pub fn of_site(site_key: &str) -> Result<Self> {
        let hash = site_hmac(site_key, KEY_PURPOSE)?.finalize().into_bytes();
        Ok(Self(hex::encode(&hash[..TOKEN_BYTES])))
    }

    /// `None` before the collector has run, and for users who may not read the token.
    pub fn of_this_node(root: &Sysroot) -> Option<Self> {
        let text = root.read_trimmed(TOKEN_FILE)?;
        hex::decode::<TOKEN_BYTES>(&text).map(|_| Self(text))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The link that opens all of the page at `url`.
    pub fn link(&self, url: &str) -> String {
        format!("{url}?token={}", self.0)
    }

    /// Takes the same time however much of `given` is right.
    pub(crate) fn matches(&self, given: &str) -> bool {
        let hash = |text: &str| CtOutput::<Sha256>::new(Sha256::digest(text));
        hash(&self.0) == hash(given)
    }
}
