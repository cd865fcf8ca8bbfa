//! Recognizes this site's file systems by their UUID, and its pools by their comment, without mounting anything.
//!
//! A label could be copied, or be another site's. So the first half of the UUID is random, and the
//! second half is a hash of it that is keyed with the site's key.

use anyhow::Result;
use cias_host::hex;
use cias_site::region::keyed_hash;

use crate::facts::signatures::format_uuid;

/// Half a UUID, in bytes.
const HALF_UUID_LEN: usize = 8;

/// The start of each [`pool_comment`].
pub const POOL_COMMENT_PREFIX: &str = "cias-pool-";

/// The UUID for a new file system of the site with `key`.
pub fn new_site_uuid(key: &str, random: [u8; HALF_UUID_LEN]) -> Result<String> {
    let mut bytes = random.to_vec();
    bytes.extend(&keyed_hash(key, "cias data disk", &random)?[..HALF_UUID_LEN]);
    Ok(format_uuid(&bytes))
}

/// The comment that marks the ZFS pool of the server with `server_id`, in the site with
/// `key`. ZFS copies a comment of up to 32 characters into the label of each disk.
pub fn pool_comment(key: &str, server_id: &str) -> Result<String> {
    let hash = keyed_hash(key, "cias zfs pool", server_id.as_bytes())?;
    let number = u64::from_be_bytes(hash[..8].try_into()?);
    Ok(format!("{POOL_COMMENT_PREFIX}{number:016x}"))
}

/// Whether `candidate` was made by [`new_site_uuid`] with this key.
pub fn is_site_uuid(key: &str, candidate: &str) -> bool {
    let bytes = hex::decode::<16>(&candidate.replace('-', ""));
    let random = bytes.and_then(|bytes| bytes.first_chunk().copied());
    random.is_some_and(|random| new_site_uuid(key, random).is_ok_and(|wanted| wanted == candidate))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_sites_own_key_makes_a_uuid_ours() {
        let key = "5a".repeat(32);
        let other = "5b".repeat(32);
        let made = new_site_uuid(&key, [1, 2, 3, 4, 5, 6, 7, 255]).unwrap();
        assert!(
            made.starts_with("01020304-0506-07ff-") && made.len() == 36,
            "{made}"
        );
        assert!(is_site_uuid(&key, &made));
        assert!(!is_site_uuid(&other, &made));
        for not_ours in ["", "u", "01020304-0506-07ff-0000-000000000000", "ä"] {
            assert!(!is_site_uuid(&key, not_ours), "{not_ours}");
        }
    }
}
