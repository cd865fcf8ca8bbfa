//! Parses what the log needs of a client's DHCP message. Sources: RFC 2131, RFC 2132, RFC 4578.

use std::net::Ipv4Addr;

use cias_host::mac::Mac;

/// The first bytes of a request from an Ethernet NIC: operation, hardware type, address length.
const ETHERNET_REQUEST: [u8; 3] = [1, 1, 6];
const MAC_OFFSET: usize = 28;
const MAGIC_COOKIE_OFFSET: usize = 236;
const MAGIC_COOKIE: [u8; 4] = [99, 130, 83, 99];

const OPTION_PAD: u8 = 0;
const OPTION_MESSAGE_TYPE: u8 = 53;
const OPTION_SERVER_ID: u8 = 54;
const OPTION_VENDOR_CLASS: u8 = 60;
const OPTION_ARCHITECTURE: u8 = 93;
/// Only iPXE sends this option.
const OPTION_IPXE: u8 = 175;
const OPTION_END: u8 = 255;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DhcpMessageType {
    Discover,
    Request,
    Other,
}

/// The program that has sent a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DhcpSender {
    BiosFirmware,
    Ipxe,
    /// A 64-bit PC that boots by PXE.
    UefiFirmware,
    UefiIpxe,
    /// A 32-bit PC, or one that boots by HTTP.
    OtherUefiFirmware,
    /// The firmware of something other than a PC, with IANA's number of its architecture.
    OtherFirmware(u16),
    /// Anything that is not booting from the network.
    OperatingSystem,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DhcpRequest {
    pub(crate) mac: Mac,
    pub(crate) message_type: DhcpMessageType,
    pub(crate) sender: DhcpSender,
    /// The DHCP server whose offer the client accepts.
    pub(crate) chosen_server: Option<Ipv4Addr>,
}

impl DhcpRequest {
    /// `None` if the packet is not a DHCP message from an Ethernet NIC.
    pub(crate) fn parse(packet: &[u8]) -> Option<Self> {
        if !packet.starts_with(&ETHERNET_REQUEST) {
            return None;
        }
        let options = packet
            .get(MAGIC_COOKIE_OFFSET..)?
            .strip_prefix(&MAGIC_COOKIE)?;

        let message_type = match find_option(options, OPTION_MESSAGE_TYPE)? {
            [1] => DhcpMessageType::Discover,
            [3] => DhcpMessageType::Request,
            _ => DhcpMessageType::Other,
        };
        let server_id = find_option(options, OPTION_SERVER_ID).and_then(<[u8]>::first_chunk::<4>);
        Some(Self {
            mac: Mac(*packet[MAC_OFFSET..].first_chunk()?),
            message_type,
            sender: identify_sender(options),
            chosen_server: server_id.map(|octets| Ipv4Addr::from(*octets)),
        })
    }
}

fn identify_sender(options: &[u8]) -> DhcpSender {
    let vendor_class = find_option(options, OPTION_VENDOR_CLASS).unwrap_or_default();
    if !vendor_class.starts_with(b"PXEClient") && !vendor_class.starts_with(b"HTTPClient") {
        return DhcpSender::OperatingSystem;
    }

    let architecture = find_option(options, OPTION_ARCHITECTURE).and_then(<[u8]>::first_chunk::<2>);
    match architecture.map_or(0, |bytes| u16::from_be_bytes(*bytes)) {
        0 if find_option(options, OPTION_IPXE).is_some() => DhcpSender::Ipxe,
        0 => DhcpSender::BiosFirmware,
        7 | 9 if find_option(options, OPTION_IPXE).is_some() => DhcpSender::UefiIpxe,
        7 | 9 => DhcpSender::UefiFirmware,
        6 | 15 | 16 => DhcpSender::OtherUefiFirmware,
        other => DhcpSender::OtherFirmware(other),
    }
}

fn find_option(mut options: &[u8], wanted: u8) -> Option<&[u8]> {
    loop {
        match options {
            [] | [_] | [OPTION_END, ..] => return None,
            [OPTION_PAD, rest @ ..] => options = rest,
            [code, length, rest @ ..] => {
                let (value, rest) = rest.split_at_checked(usize::from(*length))?;
                if *code == wanted {
                    return Some(value);
                }
                options = rest;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_packet_that_is_cut_off_anywhere_yields_no_wrong_value() {
        let mut packet = vec![0; MAGIC_COOKIE_OFFSET];
        packet[..3].copy_from_slice(&ETHERNET_REQUEST);
        packet[MAC_OFFSET..][..6].copy_from_slice(&[2, 0, 0, 0, 0, 1]);
        packet.extend(MAGIC_COOKIE);
        packet.extend(b"\0\x3c\x09PXEClient\x5d\x02\0\x07\x36\x04\x0a\0\0\x01\x35\x01\x03");

        let whole = DhcpRequest {
            mac: Mac([2, 0, 0, 0, 0, 1]),
            message_type: DhcpMessageType::Request,
            sender: DhcpSender::UefiFirmware,
            chosen_server: Some(Ipv4Addr::new(10, 0, 0, 1)),
        };
        assert_eq!(DhcpRequest::parse(&packet), Some(whole));
        for length in 0..packet.len() {
            assert_eq!(DhcpRequest::parse(&packet[..length]), None, "{length}");
        }
    }
}
