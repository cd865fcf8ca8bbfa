//! Stand-in for a server's network stack: just enough of ARP, IPv4 and TCP, in 192.0.2.0/24.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use super::bench::RunningTrial;

/// The last numbers of the addresses that the trial takes for itself.
pub const FORWARDER: u8 = 254;
pub const RELAY: u8 = 253;

const PATIENCE: Duration = Duration::from_mins(3);

pub const FIN: u8 = 1;
pub const SYN: u8 = 2;
pub const RST: u8 = 4;
pub const ACK: u8 = 16;

fn checksum(bytes: &[u8]) -> [u8; 2] {
    let words = bytes
        .chunks(2)
        .map(|it| u32::from(it[0]) * 256 + u32::from(*it.get(1).unwrap_or(&0)));
    let sum = (words.sum::<u32>() - 1) % 0xffff + 1;
    (!u16::try_from(sum).unwrap()).to_be_bytes()
}

fn length(bytes: usize) -> [u8; 2] {
    u16::try_from(bytes).unwrap().to_be_bytes()
}

pub struct TcpSegment {
    host: u8,
    /// The ports, sequence number and acknowledgement number of an answer.
    answer_head: Vec<u8>,
    pub flags: u8,
    pub data: Vec<u8>,
}

pub struct FakeNic {
    stream: UnixStream,
    mac: [u8; 6],
    host: u8,
}

impl FakeNic {
    pub fn plug_in(trial: &RunningTrial, port: u8) -> Self {
        let stream = UnixStream::connect(trial.file(&format!("port-{port}"))).unwrap();
        let mut nic = Self {
            stream,
            mac: [2, 0, 0, 0, 0, port],
            host: 0,
        };
        nic.set_timeout(PATIENCE);
        nic.claim(10 + port);
        nic
    }

    /// Takes an address, and announces it.
    pub fn claim(&mut self, host: u8) {
        self.host = host;
        self.ask_for(host);
    }

    pub fn ask_for(&self, host: u8) {
        let sender = [&self.mac[..], &[192, 0, 2, self.host]].concat();
        self.send(&[
            &[255; 6],
            &self.mac,
            &[8, 6, 0, 1, 8, 0, 6, 4, 0, 1],
            &sender,
            &[0; 6],
            &[192, 0, 2, host],
        ]);
    }

    fn send(&self, parts: &[&[u8]]) {
        let frame = parts.concat();
        // The trial may have ended.
        let _ = (&self.stream).write_all(&[&[0, 0], &length(frame.len())[..], &frame].concat());
    }

    pub fn receive(&self) -> Option<Vec<u8>> {
        let mut length = [0; 4];
        (&self.stream).read_exact(&mut length).ok()?;
        let mut frame = vec![0; u32::from_be_bytes(length) as usize];
        (&self.stream).read_exact(&mut frame).ok()?;
        Some(frame)
    }

    pub fn send_ip(&self, host: u8, protocol: u8, body: &[u8]) {
        let start = [
            &[0x45, 0],
            &length(20 + body.len())[..],
            &[0, 0, 0, 0, 64, protocol],
        ]
        .concat();
        let addresses = [192, 0, 2, self.host, 192, 0, 2, host];
        let sum = checksum(&[&start[..], &addresses].concat());
        self.send(&[
            &[0x52, 0x55, 192, 0, 2, FORWARDER],
            &self.mac,
            &[8, 0],
            &start,
            &sum,
            &addresses,
            body,
        ]);
    }

    /// The sender and the body of the next IP packet for this address.
    pub fn receive_ip(&self) -> Option<(u8, Vec<u8>)> {
        let frame = std::iter::from_fn(|| self.receive())
            .find(|it| it[12..14] == [8, 0] && it[33] == self.host)?;
        assert_eq!(checksum(&frame[14..34]), [0, 0]);
        let end = 14 + usize::from(u16::from_be_bytes([frame[16], frame[17]]));
        Some((frame[29], frame[34..end].to_vec()))
    }

    /// Asks the router for the address of `name`, and returns its last number.
    pub fn resolve(&self, name: &str) -> Option<u8> {
        let mut query = vec![0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
        for label in name.split('.') {
            query.push(label.len().try_into().unwrap());
            query.extend(label.bytes());
        }
        query.extend([0, 0, 1, 0, 1]);
        self.send_ip(
            1,
            17,
            &[
                &[9, 9, 0, 53],
                &length(8 + query.len())[..],
                &[0, 0],
                &query,
            ]
            .concat(),
        );

        let (_, mut reply) = self.receive_ip().unwrap();
        let answers = reply[15];
        reply.pop().filter(|_| answers == 1)
    }

    /// Sends a SYN, and returns the answer.
    pub fn connect(&self, host: u8, port: u16) -> TcpSegment {
        let answer_head = [&[9, 9], &port.to_be_bytes()[..], &[0; 8]].concat();
        self.answer(
            &TcpSegment {
                host,
                answer_head,
                flags: 0,
                data: Vec::new(),
            },
            SYN,
            "",
        );
        self.receive_tcp().unwrap()
    }

    pub fn receive_tcp(&self) -> Option<TcpSegment> {
        let (host, bytes) = self.receive_ip()?;
        let flags = bytes[13];
        let data = bytes[usize::from(bytes[12] >> 4) * 4..].to_vec();
        let used = u32::try_from(data.len()).unwrap() + u32::from(flags & (SYN | FIN) != 0);
        let next = u32::from_be_bytes(bytes[4..8].try_into().unwrap()).wrapping_add(used);
        let answer_head = [
            &bytes[2..4],
            &bytes[..2],
            &bytes[8..12],
            &next.to_be_bytes(),
        ]
        .concat();
        Some(TcpSegment {
            host,
            answer_head,
            flags,
            data,
        })
    }

    pub fn answer(&self, to: &TcpSegment, flags: u8, data: &str) {
        let mut segment = [
            &to.answer_head[..],
            &[0x50, flags, 255, 255, 0, 0, 0, 0],
            data.as_bytes(),
        ]
        .concat();
        let addresses = [192, 0, 2, self.host, 192, 0, 2, to.host, 0, 6];
        let sum = checksum(&[&addresses[..], &length(segment.len()), &segment].concat());
        segment[16..18].copy_from_slice(&sum);
        self.send_ip(to.host, 6, &segment);
    }

    /// Accepts connections, and returns an HTTP request unless the network is quiet for a moment.
    pub fn poll_request(&self) -> Option<TcpSegment> {
        self.set_timeout(Duration::from_millis(200));
        let segment = self.receive_tcp();
        self.set_timeout(PATIENCE);

        let segment = segment?;
        if segment.flags & (SYN | FIN) != 0 {
            self.answer(&segment, ACK | (segment.flags & SYN), "");
        }
        segment.data.starts_with(b"GET ").then_some(segment)
    }

    fn set_timeout(&self, timeout: Duration) {
        self.stream.set_read_timeout(Some(timeout)).unwrap();
    }
}
