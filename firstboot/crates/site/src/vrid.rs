//! The id that tells a site's VRRP messages from others on the same network.

use anyhow::Result;

use crate::{Site, region};

/// `network.vrid`, or else an id derived from the site key, so that two sites on one network rarely
/// share it.
pub fn virtual_router_id(site: &Site) -> Result<u8> {
    if let Some(vrid) = site.network.vrid {
        return Ok(vrid);
    }

    let hash = region::keyed_hash(&site.secrets.key, "cias vrid", b"")?;
    let remainder = hash.iter().fold(0_u32, |remainder, byte| {
        (remainder * 256 + u32::from(*byte)) % 255
    });
    Ok(u8::try_from(remainder)? + 1)
}
