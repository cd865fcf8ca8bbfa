//! The wire format of the founder's election (docs/dev/internals.md has the layout).
//!
//! The header is the same in all versions of the protocol, so that a server can tell a neighbour
//! with a later version which one it supports. All numbers are big-endian.

use std::net::Ipv4Addr;

use anyhow::Result;
use cias_site::HardwareId;
use cias_site::region::keyed_hash;

use super::rank::{DiscoveryPhase, FounderProgress, Rank};
use super::trailer::FrameTrailer;
use super::wire::{BodyReader, BodyWriter};
use super::{MachineId, Nonce};

/// The highest supported version.
pub(crate) const PROTOCOL_VERSION: u8 = 1;

/// In bytes, without the Ethernet header.
pub const MAX_FRAME_SIZE: usize = 1500;

/// The most nonces that one frame echoes.
pub(crate) const MAX_ECHOES: usize = 128;

/// The most servers that one frame challenges to prove that they are alive.
pub(crate) const MAX_CHALLENGED: usize = 4;

const MAGIC: &[u8; 4] = b"CIAS";
const HEADER_SIZE: usize = 40;
const SIGNATURE_SIZE: usize = 32;
const MAX_MACS: usize = 32;
pub(super) const MAX_NAME_LENGTH: usize = 64;
/// In bytes.
pub const MAX_HOST_KEY_LENGTH: usize = 600;
const MAX_TEXT_LENGTH: usize = 300;
const TRAILER_PURPOSE: &str = "cias hello trailer";

// The kinds of frames, as numbered in the header.
const KIND_HELLO: u8 = 1;
const KIND_REQUEST: u8 = 2;
const KIND_OFFER: u8 = 3;
const KIND_REFUSAL: u8 = 4;
const KIND_VERSIONS: u8 = 5;

/// A frame whose signature was verified, or one that is to be signed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiscoveryFrame {
    pub from: MachineId,
    /// Differs for each frame.
    pub nonce: Nonce,
    pub body: FrameBody,
    pub trailer: FrameTrailer,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FrameBody {
    /// "I am here, and this is what I am."
    Hello(Hello),
    /// "Give me an address and a name."
    Request(IdentityRequest),
    /// "These are your address and name."
    Offer(IdentityOffer),
    /// "You get no address."
    Refusal(IdentityRefusal),
    /// "I speak versions up to this one."
    Versions(u8),
}

/// A server introduces itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// `rank.id` is the sender.
    pub rank: Rank,
    /// Nonces that the sender has heard from others.
    pub echoes: Vec<Nonce>,
    /// Servers that must prove that they are alive, because the sender would yield to them.
    pub challenged: Vec<MachineId>,
}

/// A server asks a Master for its identity: an address and a host name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdentityRequest {
    /// The last nonce that the sender has heard from the Master.
    pub echo: Nonce,
    /// Matched against `[[nodes.machine]]` and the enrolment list.
    pub hardware: HardwareId,
    /// The version of Proxmox VE.
    pub release: String,
    /// The address that the sender already has, if it asks whether that is still valid.
    pub held_address: Option<Ipv4Addr>,
}

/// A Master assigns an identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdentityOffer {
    pub to: MachineId,
    /// The request's nonce.
    pub echo: Nonce,
    /// The node's permanent address.
    pub address: Ipv4Addr,
    /// The host name, without the domain.
    pub name: String,
    /// Where the Master is reached.
    pub master: Ipv4Addr,
    /// The Master's public SSH host key, as one line.
    pub host_key: String,
    /// The Master's time, in seconds since 1970.
    pub time: u64,
}

/// A Master assigns no identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdentityRefusal {
    pub to: MachineId,
    /// The request's nonce.
    pub echo: Nonce,
    /// The server's address was retired for good: it is no longer a node.
    pub is_final: bool,
    /// A sentence for the server's console.
    pub reason: String,
}

/// Why a frame was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DropReason {
    /// Not a frame of this protocol, or truncated, or with an invalid field.
    Malformed,
    /// Belongs to another site.
    Foreign,
    /// Tagged as this site's, but with a wrong signature.
    Forged,
    /// This site's, but of an unsupported version. The sender is told which version is supported.
    Version(u8),
}

/// Shortens a sentence so that it fits into a frame.
pub fn truncate_for_frame(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_TEXT_LENGTH)].to_owned()
}

/// A frame of any kind with a valid signature, whose body is not parsed yet.
pub struct VerifiedFrame<'b> {
    pub kind: u8,
    pub from: MachineId,
    pub nonce: Nonce,
    pub body: &'b [u8],
}

/// Signs and verifies the frames of one site.
#[derive(Clone)]
pub struct FrameCodec {
    /// The site key, 64 hexadecimal digits.
    key: String,
    /// Marks this site's frames, so that others are dropped unread.
    tag: [u8; 8],
}

impl FrameCodec {
    pub fn new(key: &str) -> Result<Self> {
        let hash = keyed_hash(key, "cias hello tag", b"")?;
        let mut tag = [0; 8];
        tag.copy_from_slice(&hash[..8]);
        Ok(Self {
            key: key.to_owned(),
            tag,
        })
    }

    fn sign(&self, bytes: &[u8]) -> Result<[u8; SIGNATURE_SIZE]> {
        keyed_hash(&self.key, "cias hello frame", bytes)
    }

    pub fn encode(&self, frame: &DiscoveryFrame) -> Result<Vec<u8>> {
        let mut body = BodyWriter::default();
        let kind = frame.body.write(&mut body);
        let mut out = BodyWriter(self.encode_raw(kind, frame.from, frame.nonce, &body.0)?);
        if frame.trailer != FrameTrailer::default() {
            frame.trailer.write(&mut out);
            let signature = keyed_hash(&self.key, TRAILER_PURPOSE, &out.0)?;
            out.bytes(&signature);
        }
        Ok(out.0)
    }

    /// Encodes a frame of any kind: header, `body` and signature.
    pub fn encode_raw(
        &self,
        kind: u8,
        from: MachineId,
        nonce: Nonce,
        body: &[u8],
    ) -> Result<Vec<u8>> {
        let total = u16::try_from(HEADER_SIZE + body.len() + SIGNATURE_SIZE).unwrap_or(u16::MAX);
        let mut out = BodyWriter::default();
        out.bytes(MAGIC)
            .byte(PROTOCOL_VERSION)
            .byte(kind)
            .bytes(&total.to_be_bytes())
            .bytes(&self.tag);
        out.bytes(&from.0).nonce(nonce).bytes(body);

        let signature = self.sign(&out.0)?;
        Ok(out.bytes(&signature).0.clone())
    }

    /// Verifies and parses a frame. Trailing bytes that are no signed trailer are Ethernet padding,
    /// and are ignored.
    pub fn decode(&self, bytes: &[u8]) -> Result<DiscoveryFrame, DropReason> {
        let frame = self.verify(bytes)?;
        let trailer = self.read_trailer(bytes, HEADER_SIZE + frame.body.len() + SIGNATURE_SIZE);
        Ok(DiscoveryFrame {
            from: frame.from,
            nonce: frame.nonce,
            body: FrameBody::read(&frame).ok_or(DropReason::Malformed)?,
            trailer: trailer.unwrap_or_default(),
        })
    }

    /// The trailer's signature also covers the frame before it, so it fits no other frame.
    fn read_trailer(&self, bytes: &[u8], start: usize) -> Option<FrameTrailer> {
        let mut reader = BodyReader(bytes.get(start..)?);
        let trailer = FrameTrailer::read(&mut reader)?;
        let signed = &bytes[..bytes.len() - reader.0.len()];
        let expected = keyed_hash(&self.key, TRAILER_PURPOSE, signed).ok()?;
        signatures_match(&expected, reader.take(SIGNATURE_SIZE)?).then_some(trailer)
    }

    /// Verifies a frame of any kind, and returns what [`FrameCodec::encode_raw`] was given.
    pub fn verify<'b>(&self, bytes: &'b [u8]) -> Result<VerifiedFrame<'b>, DropReason> {
        let (header, signed, signature) = split_frame(bytes).ok_or(DropReason::Malformed)?;
        if header.tag != self.tag {
            return Err(DropReason::Foreign);
        }

        let expected = self.sign(signed).map_err(|_| DropReason::Forged)?;
        if !signatures_match(&expected, signature) {
            return Err(DropReason::Forged);
        }
        if header.version != PROTOCOL_VERSION {
            return Err(DropReason::Version(header.version));
        }

        Ok(VerifiedFrame {
            kind: header.kind,
            from: header.from,
            nonce: header.nonce,
            body: &signed[HEADER_SIZE..],
        })
    }
}

/// Compares two signatures in constant time, so that timing does not reveal how much of a forgery
/// was right.
pub(crate) fn signatures_match(expected: &[u8], found: &[u8]) -> bool {
    expected.len() == found.len()
        && expected
            .iter()
            .zip(found)
            .fold(0, |sum, (a, b)| sum | (a ^ b))
            == 0
}

impl std::fmt::Debug for FrameCodec {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("FrameCodec")
    }
}

struct FrameHeader {
    version: u8,
    kind: u8,
    tag: [u8; 8],
    from: MachineId,
    nonce: Nonce,
}

/// Splits a frame into its header, all signed bytes, and the signature.
fn split_frame(bytes: &[u8]) -> Option<(FrameHeader, &[u8], &[u8])> {
    let mut reader = BodyReader(bytes);
    if reader.take(MAGIC.len())? != MAGIC {
        return None;
    }

    let version = reader.byte()?;
    let kind = reader.byte()?;
    let total = usize::from(reader.read_u16()?);
    let tag = reader.array()?;
    let from = MachineId(reader.array()?);
    let nonce = Nonce(reader.read_u64()?);

    if !(HEADER_SIZE + SIGNATURE_SIZE..=MAX_FRAME_SIZE).contains(&total) {
        return None;
    }

    let (signed, signature) = bytes.get(..total)?.split_at(total - SIGNATURE_SIZE);
    Some((
        FrameHeader {
            version,
            kind,
            tag,
            from,
            nonce,
        },
        signed,
        signature,
    ))
}

impl FrameBody {
    /// Writes the body, and returns the number of its kind.
    fn write(&self, out: &mut BodyWriter) -> u8 {
        match self {
            Self::Hello(hello) => {
                let rank = &hello.rank;
                out.byte(rank.phase as u8).byte(rank.progress as u8);
                out.byte(u8::from(rank.may_create_cluster))
                    .byte(rank.priority);
                out.list(MAX_CHALLENGED, &hello.challenged, |out, id| {
                    out.bytes(&id.0);
                });
                out.list(MAX_ECHOES, &hello.echoes, |out, nonce| {
                    out.nonce(*nonce);
                });
                KIND_HELLO
            }
            Self::Request(request) => {
                out.nonce(request.echo);
                out.list(MAX_MACS, &request.hardware.macs, |out, mac| {
                    out.text(MAX_NAME_LENGTH, mac);
                });
                let serial = request.hardware.serial.as_deref().unwrap_or_default();
                out.text(MAX_NAME_LENGTH, serial);
                out.text(MAX_NAME_LENGTH, &request.release);
                // 0.0.0.0 stands for no address.
                out.address(request.held_address.unwrap_or(Ipv4Addr::UNSPECIFIED));
                KIND_REQUEST
            }
            Self::Offer(offer) => {
                out.bytes(&offer.to.0).nonce(offer.echo);
                out.address(offer.address).address(offer.master);
                out.bytes(&offer.time.to_be_bytes());
                out.text(MAX_NAME_LENGTH, &offer.name)
                    .text(MAX_HOST_KEY_LENGTH, &offer.host_key);
                KIND_OFFER
            }
            Self::Refusal(refusal) => {
                out.bytes(&refusal.to.0).nonce(refusal.echo);
                out.byte(u8::from(refusal.is_final))
                    .text(MAX_TEXT_LENGTH, &refusal.reason);
                KIND_REFUSAL
            }
            Self::Versions(highest) => {
                out.byte(*highest);
                KIND_VERSIONS
            }
        }
    }

    fn read(frame: &VerifiedFrame) -> Option<Self> {
        let mut reader = BodyReader(frame.body);
        let body = match frame.kind {
            KIND_HELLO => Self::Hello(Hello {
                rank: read_rank(&mut reader, frame.from)?,
                challenged: reader.list(MAX_CHALLENGED, |reader| reader.array().map(MachineId))?,
                echoes: reader.list(MAX_ECHOES, |reader| reader.read_u64().map(Nonce))?,
            }),
            KIND_REQUEST => Self::Request(IdentityRequest {
                echo: Nonce(reader.read_u64()?),
                hardware: HardwareId {
                    macs: reader.list(MAX_MACS, |reader| reader.text(MAX_NAME_LENGTH))?,
                    serial: Some(reader.text(MAX_NAME_LENGTH)?).filter(|text| !text.is_empty()),
                },
                release: reader.text(MAX_NAME_LENGTH)?,
                held_address: Some(Ipv4Addr::from_octets(reader.array()?))
                    .filter(|held| !held.is_unspecified()),
            }),
            KIND_OFFER => Self::Offer(IdentityOffer {
                to: MachineId(reader.array()?),
                echo: Nonce(reader.read_u64()?),
                address: Ipv4Addr::from_octets(reader.array()?),
                master: Ipv4Addr::from_octets(reader.array()?),
                time: reader.read_u64()?,
                name: reader.text(MAX_NAME_LENGTH)?,
                host_key: reader.text(MAX_HOST_KEY_LENGTH)?,
            }),
            KIND_REFUSAL => Self::Refusal(IdentityRefusal {
                to: MachineId(reader.array()?),
                echo: Nonce(reader.read_u64()?),
                is_final: read_flag(&mut reader)?,
                reason: reader.text(MAX_TEXT_LENGTH)?,
            }),
            KIND_VERSIONS => Self::Versions(reader.byte()?),
            _ => return None,
        };
        reader.end()?;
        Some(body)
    }
}

fn read_flag(reader: &mut BodyReader) -> Option<bool> {
    match reader.byte()? {
        0 => Some(false),
        1 => Some(true),
        _ => None,
    }
}

fn read_rank(reader: &mut BodyReader, id: MachineId) -> Option<Rank> {
    let phase = *DiscoveryPhase::ALL.get(usize::from(reader.byte()?))?;
    let progress = *FounderProgress::ALL.get(usize::from(reader.byte()?))?;
    let may_create_cluster = read_flag(reader)?;
    Some(Rank {
        phase,
        progress,
        may_create_cluster,
        priority: reader.byte()?,
        id,
    })
}

#[cfg(test)]
mod tests;
