//! What a server appends to each of its frames: its name, and digests of the site keys that a
//! cluster can never change. Copies of one site file share their secrets, so a valid signature does
//! not show that two servers mean the same cluster.
//!
//! The body of a frame cannot grow, because a receiver drops one that is too long. So the trailer
//! follows the frame's signature, and has a signature of its own.

use anyhow::Result;
use cias_site::Site;
use cias_site::changes::unchangeable_values;
use sha2::{Digest, Sha256};

use super::frame::MAX_NAME_LENGTH;
use super::wire::{BodyReader, BodyWriter};

const MAX_KEYS: usize = 32;

/// The default is the trailer of a frame that has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FrameTrailer {
    /// What an administrator knows the sender by: its host name, or else a MAC address.
    pub name: String,
    /// Each key's name, and the digest of its value.
    pub keys: Vec<(String, [u8; 4])>,
}

impl FrameTrailer {
    pub fn new(name: &str, site: &Site) -> Result<Self> {
        let mut keys = Vec::new();
        for (key, value) in unchangeable_values(site)? {
            keys.push((key.to_owned(), Sha256::digest(value)[..4].try_into()?));
        }
        let name = name.to_owned();
        Ok(Self { name, keys })
    }

    /// The keys that both servers know, and in which they differ.
    pub(super) fn differing_keys(&self, other: &Self) -> Vec<String> {
        let differing = self.keys.iter().filter(|(key, own)| {
            let mut others = other.keys.iter();
            others.any(|(name, theirs)| theirs != own && name == key)
        });
        differing.map(|(key, _)| key.clone()).collect()
    }

    pub(super) fn write(&self, out: &mut BodyWriter) {
        out.text(MAX_NAME_LENGTH, &self.name);
        out.list(MAX_KEYS, &self.keys, |out, (key, digest)| {
            out.text(MAX_NAME_LENGTH, key).bytes(digest);
        });
    }

    pub(super) fn read(reader: &mut BodyReader) -> Option<Self> {
        let name = reader.text(MAX_NAME_LENGTH)?;
        let keys = reader.list(MAX_KEYS, |reader| {
            Some((reader.text(MAX_NAME_LENGTH)?, reader.array()?))
        })?;
        Some(Self { name, keys })
    }
}

#[cfg(test)]
mod tests {
    use cias_site::testing::{example_site, example_with};

    use super::*;

    /// An edit of a site, and the key in which it then differs.
    type Case = (fn(&mut Site), &'static str);

    fn trailer(site: &Site) -> FrameTrailer {
        FrameTrailer::new("n", site).unwrap()
    }

    #[test]
    fn the_compared_values_are_spelled_as_in_release_0_5_0() {
        let values = unchangeable_values(&example_site()).unwrap();
        for (key, value) in [
            ("site.cluster_name", "\"DLLL-CIAS\""),
            ("site.domain", "\"example.com\""),
            ("network.lan", "\"10.0.0.0/8\""),
            ("network.vip", "\"10.254.0.254\""),
            ("network.founder", "\"10.254.0.1\""),
            ("network.vlan", ""),
            ("moosefs.enable", "true"),
            ("ceph.enable", "false"),
            ("nodes.addresses", ""),
        ] {
            assert!(values.contains(&(key, value.into())), "{key}: {values:?}");
        }

        // The SHA-256 of "true" begins with these bytes.
        let digest = ("moosefs.enable".to_owned(), [0xb5, 0xbe, 0xa4, 0x1b]);
        assert!(trailer(&example_site()).keys.contains(&digest));
    }

    #[test]
    fn each_unchangeable_key_is_named_and_no_other() {
        let cases: [Case; 9] = [
            (|site| site.site.cluster_name.push('x'), "site.cluster_name"),
            (|site| site.site.domain.push('x'), "site.domain"),
            (|site| site.network.lan.prefix = 9, "network.lan"),
            (
                |site| site.network.vip = [10, 0, 0, 9].into(),
                "network.vip",
            ),
            (
                |site| site.network.founder = [10, 0, 0, 9].into(),
                "network.founder",
            ),
            (|site| site.network.vlan = Some(20), "network.vlan"),
            (|site| site.moosefs.enable = false, "moosefs.enable"),
            (|site| site.ceph.enable = true, "ceph.enable"),
            (|site| site.site.rack.push('x'), ""),
        ];
        let own = trailer(&example_site());
        for (edit, wanted) in cases {
            let mut site = example_site();
            edit(&mut site);
            assert_eq!(own.differing_keys(&trailer(&site)).concat(), wanted);
            assert_eq!(trailer(&site).differing_keys(&own).concat(), wanted);
        }

        let spelled_out = example_with("[network]\nvip = '10.254.0.254'\n[ceph]\nenable = false");
        assert_eq!(own, trailer(&spelled_out));
    }

    #[test]
    fn only_the_start_of_the_range_counts() {
        let of = |range: &str| trailer(&example_with(&format!("[nodes]\naddresses = '{range}'")));
        let own = of("10.254.0.1..10.254.0.3");
        assert_eq!(own, of("10.254.0.1..10.254.0.9"));
        for other in [of("10.254.0.2..10.254.0.3"), trailer(&example_site())] {
            assert!(
                own.differing_keys(&other)
                    .contains(&"nodes.addresses".into())
            );
        }
    }

    #[test]
    fn a_key_that_one_side_does_not_know_counts_as_equal() {
        let own = trailer(&example_site());
        let mut later = own.clone();
        later.keys.insert(0, ("of.a_later_release".into(), [1; 4]));
        for other in [later, FrameTrailer::default()] {
            assert_eq!(own.differing_keys(&other), [""; 0]);
            assert_eq!(other.differing_keys(&own), [""; 0]);
        }
    }
}
