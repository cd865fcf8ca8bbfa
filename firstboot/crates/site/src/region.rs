//! The site's region on the ISO: a file of fixed size, so that the site can be changed in place.
//!
//! The region holds two equal copies, and the first intact one is used. A power cut during a change
//! therefore leaves either the old or the new site.
//!
//! A copy is 16 bytes of magic, the payload's length (u32, little endian), the payload (JSON), zero
//! padding, and an HMAC-SHA256 of all that in the last 32 bytes. The HMAC's key is derived from the
//! site key. It detects damage but not forgery, because the payload itself contains the key.

use std::fmt;

use anyhow::{Context, Result};
use cias_host::outcome::ErrorClass;
use cias_host::signed_channel::site_hmac;
use hmac::Mac;
use serde::{Deserialize, Serialize};

use crate::Site;

pub const COPY_SIZE: usize = 256 << 10;

pub const REGION_SIZE: usize = 2 * COPY_SIZE;

/// Where the region lies on the ISO, and so in the installer's root.
pub const REGION_PATH: &str = "/cias/site.bin";

const MAGIC: &[u8; 16] = b"CIAS-SITE-v1\n\0\0\0";
const HEADER_SIZE: usize = MAGIC.len() + 4;
const TAG_SIZE: usize = 32;
const MAX_PAYLOAD_SIZE: usize = COPY_SIZE - HEADER_SIZE - TAG_SIZE;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegionPayload {
    /// 16 hexadecimal digits that name the build; a disk that it installed carries them in its
    /// marker.
    pub build_id: String,
    /// SHA-256 of the manifest, so that the HMAC protects it too.
    pub manifest_sha256: String,
    /// The whole site file with its secrets.
    pub site_toml: String,
}

impl fmt::Debug for RegionPayload {
    /// Leaves out the site file, which holds secrets.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("RegionPayload")
            .field("build_id", &self.build_id)
            .field("manifest_sha256", &self.manifest_sha256)
            .finish_non_exhaustive()
    }
}

impl RegionPayload {
    /// Parses the site. It was validated when the ISO was built, so findings mean that the ISO has
    /// another version of the schema.
    pub fn site(&self) -> Result<Site> {
        crate::from_text(&self.site_toml).map_err(|findings| {
            let first = findings.first().map_or_default(ToString::to_string);
            ErrorClass::BadInput.error(format!(
                "{REGION_PATH}: {first}: build the ISO again with this version of cias-builder"
            ))
        })
    }
}

/// The HMAC-SHA256 of `message` under the site key `key` (64 hexadecimal digits) for one `purpose`.
pub fn keyed_hash(key: &str, purpose: &str, message: &[u8]) -> Result<[u8; 32]> {
    Ok(site_hmac(key, purpose)?
        .chain_update(message)
        .finalize()
        .into_bytes()
        .into())
}

/// Checks that this site file fits in a region. The error is what was found and what is wanted.
pub fn check_fits(site_toml: &str) -> Result<(), (String, String)> {
    // The id and the checksum of every build are as long as these.
    let payload = RegionPayload {
        build_id: "0".repeat(16),
        manifest_sha256: "0".repeat(64),
        site_toml: site_toml.to_owned(),
    };
    // In JSON, line ends and quotes take two bytes each.
    let taken = serde_json::to_vec(&payload).map_or(usize::MAX, |json| json.len());
    if taken <= MAX_PAYLOAD_SIZE {
        return Ok(());
    }

    let wanted = format!(
        "at most {MAX_PAYLOAD_SIZE}, for which the ISO has room: shorten comments and lists"
    );
    Err((
        format!("a site that takes {taken} bytes on the ISO"),
        wanted,
    ))
}

pub fn encode(payload: &RegionPayload) -> Result<Vec<u8>> {
    check_fits(&payload.site_toml).map_err(|(found, wanted)| {
        ErrorClass::BadInput.error(format!("the site file: found {found}, wanted {wanted}"))
    })?;

    let json = serde_json::to_vec(payload).context("writing the site's region")?;
    let length = u32::try_from(json.len()).context("measuring the site")?;
    let mut region = MAGIC.to_vec();
    region.extend(length.to_le_bytes());
    region.extend(json);
    region.resize(COPY_SIZE - TAG_SIZE, 0);

    let key = payload.site()?.secrets.key;
    region.extend(keyed_hash(&key, "cias site region", &region)?);
    Ok(region.repeat(REGION_SIZE / COPY_SIZE))
}

/// Reads a region. One without an intact copy is bad input.
pub fn decode(region: &[u8]) -> Result<RegionPayload> {
    decode_with_index(region).map(|(_, payload)| payload)
}

/// As [`decode`], with the index of the copy that was used.
pub fn decode_with_index(region: &[u8]) -> Result<(usize, RegionPayload)> {
    // Earlier versions wrote one copy.
    if region.len() != REGION_SIZE && region.len() != COPY_SIZE {
        return Err(damaged_region("found no site's region"));
    }

    let (first, second) = region.split_at(COPY_SIZE);
    let first_error = match decode_copy(first) {
        Ok(payload) => return Ok((0, payload)),
        Err(error) => error,
    };
    match decode_copy(second) {
        Ok(payload) => Ok((1, payload)),
        Err(_) => Err(first_error),
    }
}

fn damaged_region(what: &str) -> anyhow::Error {
    ErrorClass::BadInput.error(format!(
        "{REGION_PATH}: {what}: the install media is damaged or not ours, write it again"
    ))
}

fn decode_copy(copy: &[u8]) -> Result<RegionPayload> {
    if !copy.starts_with(MAGIC) {
        return Err(damaged_region("found no site's region"));
    }

    let (body, tag) = copy.split_at(COPY_SIZE - TAG_SIZE);
    let length = u32::from_le_bytes(body[MAGIC.len()..HEADER_SIZE].try_into()?) as usize;
    let json = body
        .get(HEADER_SIZE..HEADER_SIZE.saturating_add(length))
        .ok_or_else(|| damaged_region("its length is wrong"))?;
    let payload: RegionPayload =
        serde_json::from_slice(json).map_err(|_| damaged_region("its content is damaged"))?;

    let key = payload.site()?.secrets.key;
    // No constant-time comparison is needed: whoever can time this already has the ISO.
    if keyed_hash(&key, "cias site region", body)? != tag {
        return Err(damaged_region("its checksum does not fit its content"));
    }
    Ok(payload)
}

#[cfg(test)]
mod tests {
    use cias_host::testing::assert_fails;

    use super::*;

    fn payload() -> RegionPayload {
        RegionPayload {
            build_id: "0123456789abcdef".into(),
            manifest_sha256: "0".repeat(64),
            site_toml: crate::testing::example(),
        }
    }

    #[test]
    fn what_was_encoded_is_decoded() {
        let region = encode(&payload()).unwrap();
        assert_eq!(region.len(), REGION_SIZE);
        assert_eq!(decode(&region).unwrap(), payload());
    }

    #[test]
    fn every_changed_byte_is_found_and_the_other_copy_counts() {
        let region = encode(&payload()).unwrap();
        for at in (0..64)
            .chain((64..COPY_SIZE).step_by(4099))
            .chain(COPY_SIZE - TAG_SIZE..COPY_SIZE)
        {
            let mut changed = region.clone();
            changed[at] ^= 1;
            assert!(decode(&changed[..COPY_SIZE]).is_err(), "byte {at}");
            assert_eq!(
                decode_with_index(&changed).unwrap(),
                (1, payload()),
                "byte {at}"
            );
            changed[COPY_SIZE + at] ^= 1;
            assert!(decode(&changed).is_err(), "byte {at} of both");
        }
        assert_eq!(decode_with_index(&region).unwrap().0, 0);
        assert!(decode(&region[..REGION_SIZE - 1]).is_err());
        assert!(decode(&[]).is_err());
    }

    #[test]
    fn a_region_of_one_copy_is_read() {
        let region = encode(&payload()).unwrap();
        assert_eq!(decode(&region[..COPY_SIZE]).unwrap(), payload());
    }

    #[test]
    fn a_site_fits_to_the_last_byte_and_not_one_more() {
        let taken = serde_json::to_vec(&payload()).unwrap().len();
        let with = |more: usize| RegionPayload {
            site_toml: payload().site_toml + &"#".repeat(more),
            ..payload()
        };
        let full = with(MAX_PAYLOAD_SIZE - taken);
        assert_eq!(decode(&encode(&full).unwrap()).unwrap(), full);
        assert_fails(
            encode(&with(MAX_PAYLOAD_SIZE - taken + 1)),
            ErrorClass::BadInput,
            &format!("takes {} bytes", MAX_PAYLOAD_SIZE + 1),
        );
    }
}
