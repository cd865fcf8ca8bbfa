//! Reads the labels of a ZFS pool's member, without importing the pool.
//!
//! A member has four labels, two at each end. Each lists the pool's properties in XDR, and has a
//! ring of uberblocks in its second half.

use std::io::{self, Read, Seek};

use cias_site::zfs_pool::ZFS_POOL;

use super::bytes::read_at;
use super::{DiskEnds, Signature, SignatureKind, decode_label};

/// Proxmox VE, Ubuntu and Solaris all give their system's pool this name.
pub const ROOT_POOL: &str = "rpool";

const LABEL_SIZE: usize = 256 << 10;
const UBERBLOCK_MAGIC: u64 = 0x00ba_b10c;
const STATE_DESTROYED: u64 = 2;
const STATE_SPARE: u64 = 3;
const STATE_CACHE: u64 = 4;

/// The list begins at 16 KiB, with a header of 12 bytes.
const FIRST_PROPERTY_OFFSET: usize = (16 << 10) + 12;

pub struct ZfsLabel(Vec<u8>);

impl ZfsLabel {
    /// Reads the label that was `found` on `device`.
    pub fn read(device: &mut (impl Read + Seek), found: &Signature) -> io::Result<Self> {
        read_at(device, found.offset, LABEL_SIZE as u64).map(Self)
    }

    /// The pool's property `comment`.
    pub fn comment(&self) -> Option<String> {
        text_property(&self.0, "comment").map(decode_label)
    }

    /// The number of the last transaction that reached this member. It grows whenever the pool is
    /// imported.
    pub fn last_transaction(&self) -> Option<u64> {
        transactions(&self.0).max()
    }
}

/// The signature has the pool's name as its label, and the pool's GUID as its UUID. A spare or a
/// cache has nothing that a pool needs, and gets its own GUID.
pub(super) fn find(ends: &DiskEnds) -> Option<Signature> {
    let size = LABEL_SIZE as u64;
    let third = (ends.size / size).checked_sub(2)? * size;

    let mut damaged = None;
    for offset in [0, size, third, third + size] {
        let label = ends.bytes_at(offset, LABEL_SIZE).unwrap_or_default();
        if transactions(label).next().is_none() {
            continue;
        }

        let state = number_property(label, "state");
        let guid = match state {
            Some(STATE_SPARE | STATE_CACHE) => number_property(label, "guid"),
            _ => number_property(label, "pool_guid"),
        };
        // A data pool that was destroyed no longer claims its name.
        let name = text_property(label, "name")
            .filter(|name| state != Some(STATE_DESTROYED) || *name != ZFS_POOL.as_bytes());
        let mut found = Signature::new(SignatureKind::Zfs, offset).with_label(name);
        found.uuid = guid.map(|guid| guid.to_string());
        if found.uuid.is_some() {
            return Some(found);
        }
        damaged.get_or_insert(found);
    }
    damaged
}

/// An uberblock begins with its magic, version and transaction, in its writer's byte order.
fn transactions(label: &[u8]) -> impl Iterator<Item = u64> {
    let ring = label.get(LABEL_SIZE / 2..).unwrap_or_default();
    ring.chunks(1024).filter_map(|block| {
        let magic = *block.first_chunk()?;
        let transaction = *block.get(16..)?.first_chunk()?;
        [u64::from_le_bytes, u64::from_be_bytes]
            .into_iter()
            .find(|decode| decode(magic) == UBERBLOCK_MAGIC)
            .map(|decode| decode(transaction))
    })
}

/// The value of the property `wanted`. An entry has its own length, 4 more bytes, the name, 8 bytes
/// of type and count, and the value.
fn property<'a>(label: &'a [u8], wanted: &str) -> Option<&'a [u8]> {
    let mut list = label.get(FIRST_PROPERTY_OFFSET..LABEL_SIZE / 2)?;
    loop {
        let (entry, rest) = list.split_at_checked(leading_length(list)?)?;
        let (name, typed_value) = split_string(entry.get(8..)?)?;
        if name == wanted.as_bytes() {
            return typed_value.get(8..);
        }
        list = rest;
    }
}

fn number_property(label: &[u8], name: &str) -> Option<u64> {
    Some(u64::from_be_bytes(*property(label, name)?.first_chunk()?))
}

fn text_property<'a>(label: &'a [u8], name: &str) -> Option<&'a [u8]> {
    split_string(property(label, name)?).map(|(text, _)| text)
}

/// A string of XDR, and what follows its padding.
fn split_string(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let length = leading_length(bytes)?;
    let text = bytes.get(4..)?;
    Some((text.get(..length)?, text.get(length.next_multiple_of(4)..)?))
}

fn leading_length(bytes: &[u8]) -> Option<usize> {
    usize::try_from(u32::from_be_bytes(*bytes.first_chunk()?)).ok()
}
