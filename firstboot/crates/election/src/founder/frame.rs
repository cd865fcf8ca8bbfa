//! The wire format of the founder's election (docs/cluster.md has the layout).
//!
//! The header is the same in all versions of the protocol, so that a server can tell a neighbour
//! with a later version which one it supports. All numbers are big-endian.

use std::net::Ipv4Addr;

use anyhow::Result;

use super::rank::{Phase, Progress, Rank};
use super::wire::{Reader, Writer};
use super::{MachineId, Nonce};
use cias_site::HardwareId;
use cias_site::region::keyed_hash;

/// The highest supported version.
pub const VERSION: u8 = 1;

/// In bytes, without the Ethernet header.
pub const MOST: usize = 1500;

/// The most nonces that one frame echoes.
pub const MOST_ECHOES: usize = 128;

/// The most servers that one frame challenges to prove that they are alive.
pub const MOST_ASKED: usize = 4;

const MAGIC: &[u8; 4] = b"CIAS";
const HEAD: usize = 40;
const SEAL: usize = 32;
const MOST_MACS: usize = 32;
const MOST_NAME: usize = 64;
/// In bytes.
pub const MOST_KEY: usize = 600;
const MOST_TEXT: usize = 300;

// The kinds of frames, as numbered in the header.
const KIND_HELLO: u8 = 1;
const KIND_REQUEST: u8 = 2;
const KIND_OFFER: u8 = 3;
const KIND_REFUSAL: u8 = 4;
const KIND_VERSIONS: u8 = 5;

/// A frame whose signature was verified, or one that is to be signed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    pub from: MachineId,
    /// Differs for each frame.
    pub nonce: Nonce,
    pub body: Body,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// "I am here, and this is what I am."
    Hello(Hello),
    /// "Give me an address and a name."
    Request(Request),
    /// "These are your address and name."
    Offer(Offer),
    /// "You get no address."
    Refusal(Refusal),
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
    pub asks: Vec<MachineId>,
}

/// A server asks a Master for its identity: an address and a host name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The last nonce that the sender has heard from the Master.
    pub echo: Nonce,
    /// Matched against `[[nodes.machine]]` and the enrolment list.
    pub who: HardwareId,
    /// The version of Proxmox VE.
    pub release: String,
    /// The address that the sender already has, if it asks whether that is still valid.
    pub holds: Option<Ipv4Addr>,
}

/// A Master assigns an identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offer {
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
pub struct Refusal {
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
pub enum Dropped {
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
pub fn longest_text(text: &str) -> String {
    let mut end = text.len().min(MOST_TEXT);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text[..end].to_owned()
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
pub struct Codec {
    /// The site key, 64 hexadecimal digits.
    key: String,
    /// Marks this site's frames, so that others are dropped unread.
    tag: [u8; 8],
}

impl Codec {
    pub fn new(key: &str) -> Result<Self> {
        let hash = keyed_hash(key, "cias hello tag", b"")?;
        let mut tag = [0; 8];
        tag.copy_from_slice(&hash[..8]);
        Ok(Self {
            key: key.to_owned(),
            tag,
        })
    }

    fn seal(&self, bytes: &[u8]) -> Result<[u8; SEAL]> {
        keyed_hash(&self.key, "cias hello frame", bytes)
    }

    pub fn encode(&self, frame: &Frame) -> Result<Vec<u8>> {
        let mut body = Writer::default();
        let kind = frame.body.write(&mut body);
        self.wrap(kind, frame.from, frame.nonce, &body.0)
    }

    /// Encodes a frame of any kind: header, `body` and signature.
    pub fn wrap(&self, kind: u8, from: MachineId, nonce: Nonce, body: &[u8]) -> Result<Vec<u8>> {
        let total = u16::try_from(HEAD + body.len() + SEAL).unwrap_or(u16::MAX);
        let mut out = Writer::default();
        out.bytes(MAGIC)
            .byte(VERSION)
            .byte(kind)
            .bytes(&total.to_be_bytes())
            .bytes(&self.tag);
        out.bytes(&from.0).bytes(&nonce.0.to_be_bytes()).bytes(body);

        let signature = self.seal(&out.0)?;
        Ok(out.bytes(&signature).0.clone())
    }

    /// Verifies and parses a frame. Trailing bytes are Ethernet padding, and are ignored.
    pub fn decode(&self, bytes: &[u8]) -> Result<Frame, Dropped> {
        let VerifiedFrame {
            kind,
            from,
            nonce,
            body,
        } = self.verify(bytes)?;
        Ok(Frame {
            from,
            nonce,
            body: Body::read(kind, from, body).ok_or(Dropped::Malformed)?,
        })
    }

    /// Verifies a frame of any kind, and returns what [`Codec::wrap`] was given.
    pub fn verify<'b>(&self, bytes: &'b [u8]) -> Result<VerifiedFrame<'b>, Dropped> {
        let (header, signed, signature) = split(bytes).ok_or(Dropped::Malformed)?;
        if header.tag != self.tag {
            return Err(Dropped::Foreign);
        }

        let expected = self.seal(signed).map_err(|_| Dropped::Forged)?;
        if !is_same_seal(&expected, signature) {
            return Err(Dropped::Forged);
        }
        if header.version != VERSION {
            return Err(Dropped::Version(header.version));
        }

        Ok(VerifiedFrame {
            kind: header.kind,
            from: header.from,
            nonce: header.nonce,
            body: &signed[HEAD..],
        })
    }
}

/// Compares two signatures in constant time, so that timing does not reveal how much of a forgery
/// was right.
pub fn is_same_seal(expected: &[u8], found: &[u8]) -> bool {
    expected.len() == found.len()
        && expected
            .iter()
            .zip(found)
            .fold(0, |sum, (a, b)| sum | (a ^ b))
            == 0
}

impl std::fmt::Debug for Codec {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("Codec")
    }
}

struct Head {
    version: u8,
    kind: u8,
    tag: [u8; 8],
    from: MachineId,
    nonce: Nonce,
}

/// Splits a frame into its header, all signed bytes, and the signature.
fn split(bytes: &[u8]) -> Option<(Head, &[u8], &[u8])> {
    let mut reader = Reader(bytes);
    if reader.take(MAGIC.len())? != MAGIC {
        return None;
    }

    let version = reader.byte()?;
    let kind = reader.byte()?;
    let total = usize::from(reader.short()?);
    let tag = reader.array()?;
    let from = MachineId(reader.array()?);
    let nonce = Nonce(reader.long()?);

    if !(HEAD + SEAL..=MOST).contains(&total) {
        return None;
    }

    let (signed, signature) = bytes.get(..total)?.split_at(total - SEAL);
    Some((
        Head {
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

impl Body {
    /// Writes the body, and returns the number of its kind.
    fn write(&self, out: &mut Writer) -> u8 {
        match self {
            Self::Hello(hello) => {
                let rank = &hello.rank;
                out.byte(rank.phase as u8).byte(rank.progress as u8);
                out.byte(u8::from(rank.may_found)).byte(rank.priority);
                out.list(MOST_ASKED, &hello.asks, |out, id| {
                    out.bytes(&id.0);
                });
                out.list(MOST_ECHOES, &hello.echoes, |out, nonce| {
                    out.bytes(&nonce.0.to_be_bytes());
                });
                KIND_HELLO
            }
            Self::Request(request) => {
                out.bytes(&request.echo.0.to_be_bytes());
                out.list(MOST_MACS, &request.who.macs, |out, mac| {
                    out.text(MOST_NAME, mac);
                });
                out.text(MOST_NAME, request.who.serial.as_deref().unwrap_or_default());
                out.text(MOST_NAME, &request.release);
                // 0.0.0.0 stands for no address.
                out.bytes(&request.holds.unwrap_or(Ipv4Addr::UNSPECIFIED).octets());
                KIND_REQUEST
            }
            Self::Offer(offer) => {
                out.bytes(&offer.to.0).bytes(&offer.echo.0.to_be_bytes());
                out.bytes(&offer.address.octets())
                    .bytes(&offer.master.octets());
                out.bytes(&offer.time.to_be_bytes());
                out.text(MOST_NAME, &offer.name)
                    .text(MOST_KEY, &offer.host_key);
                KIND_OFFER
            }
            Self::Refusal(refusal) => {
                out.bytes(&refusal.to.0)
                    .bytes(&refusal.echo.0.to_be_bytes());
                out.byte(u8::from(refusal.is_final))
                    .text(MOST_TEXT, &refusal.reason);
                KIND_REFUSAL
            }
            Self::Versions(highest) => {
                out.byte(*highest);
                KIND_VERSIONS
            }
        }
    }

    fn read(kind: u8, from: MachineId, bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader(bytes);
        let body = match kind {
            KIND_HELLO => Self::Hello(Hello {
                rank: rank(&mut reader, from)?,
                asks: reader.list(MOST_ASKED, |reader| reader.array().map(MachineId))?,
                echoes: reader.list(MOST_ECHOES, |reader| reader.long().map(Nonce))?,
            }),
            KIND_REQUEST => Self::Request(Request {
                echo: Nonce(reader.long()?),
                who: HardwareId {
                    macs: reader.list(MOST_MACS, |reader| reader.text(MOST_NAME))?,
                    serial: Some(reader.text(MOST_NAME)?).filter(|text| !text.is_empty()),
                },
                release: reader.text(MOST_NAME)?,
                holds: Some(Ipv4Addr::from(reader.array::<4>()?))
                    .filter(|held| !held.is_unspecified()),
            }),
            KIND_OFFER => Self::Offer(Offer {
                to: MachineId(reader.array()?),
                echo: Nonce(reader.long()?),
                address: Ipv4Addr::from(reader.array::<4>()?),
                master: Ipv4Addr::from(reader.array::<4>()?),
                time: reader.long()?,
                name: reader.text(MOST_NAME)?,
                host_key: reader.text(MOST_KEY)?,
            }),
            KIND_REFUSAL => Self::Refusal(Refusal {
                to: MachineId(reader.array()?),
                echo: Nonce(reader.long()?),
                is_final: flag(&mut reader)?,
                reason: reader.text(MOST_TEXT)?,
            }),
            KIND_VERSIONS => Self::Versions(reader.byte()?),
            _ => return None,
        };
        reader.end()?;
        Some(body)
    }
}

fn flag(reader: &mut Reader) -> Option<bool> {
    match reader.byte()? {
        0 => Some(false),
        1 => Some(true),
        _ => None,
    }
}

fn rank(reader: &mut Reader, id: MachineId) -> Option<Rank> {
    let phase = *Phase::ALL.get(usize::from(reader.byte()?))?;
    let progress = *Progress::ALL.get(usize::from(reader.byte()?))?;
    let may_found = flag(reader)?;
    Some(Rank {
        phase,
        progress,
        may_found,
        priority: reader.byte()?,
        id,
    })
}

#[cfg(test)]
#[path = "frame_tests.rs"]
mod tests;
