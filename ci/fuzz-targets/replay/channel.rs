//! The signed channel, in both framings.

use std::io::{self, Read, Write};

use cias_host::signed_channel::{Side, SignedChannel};

const KEY: &str = "5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a5a";
const SERVER_NONCE: u8 = 2;

/// One end of a connection, with everything that the peer will ever send.
struct Connection<'a> {
    incoming: &'a [u8],
    outgoing: Vec<u8>,
}

impl Read for Connection<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.incoming.read(buffer)
    }
}

impl Write for Connection<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.outgoing.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[derive(Clone, Copy)]
enum Framing {
    Gateway,
    Failover,
}

fn open(
    framing: Framing,
    side: Side,
    nonce: u8,
    incoming: &[u8],
) -> Option<SignedChannel<Connection<'_>>> {
    let connection = Connection {
        incoming,
        outgoing: Vec::new(),
    };
    match framing {
        Framing::Gateway => SignedChannel::gateway(connection, KEY, side, [nonce; 16]).ok(),
        Framing::Failover => SignedChannel::failover(connection, KEY, [nonce; 8]).ok(),
    }
}

/// Everything that a client with the key sends for these records, its greeting included.
fn client_stream(framing: Framing, records: &[&[u8]]) -> Vec<u8> {
    let server_greeting = match framing {
        Framing::Gateway => [&b"CIAS-GW1"[..], &[SERVER_NONCE; 16]].concat(),
        Framing::Failover => vec![SERVER_NONCE; 8],
    };
    let mut client =
        open(framing, Side::Client, 1, &server_greeting).expect("the greeting is valid");
    for record in records {
        client
            .write_record(record)
            .expect("a vector takes all bytes");
    }
    std::mem::take(&mut client.stream_mut().outgoing)
}

/// The records that a server accepts from `stream`, up to its first error.
fn accepted_records(framing: Framing, nonce: u8, stream: &[u8]) -> Vec<Vec<u8>> {
    let Some(mut server) = open(framing, Side::Server, nonce, stream) else {
        return Vec::new();
    };
    std::iter::from_fn(|| server.read_record().ok()).collect()
}

/// Uses the input as a stranger's stream, as the records of a peer with the key, and as damage to
/// that peer's stream. Only what the peer sent may be accepted, and only in order.
pub fn feed(bytes: &[u8]) {
    let bytes = &bytes[..bytes.len().min(4096)];
    let records: Vec<&[u8]> = bytes.splitn(4, |byte| *byte == b'\n').collect();

    for framing in [Framing::Gateway, Framing::Failover] {
        // The fuzzer learns valid streams from the comparisons below. A new nonce makes them
        // replays.
        assert!(
            accepted_records(framing, SERVER_NONCE + 1, bytes).is_empty(),
            "a stranger's record was accepted"
        );

        let mut stream = client_stream(framing, &records);
        assert_eq!(accepted_records(framing, SERVER_NONCE, &stream), records);

        for damage in bytes.as_chunks::<3>().0.iter().take(4) {
            let offset = usize::from(u16::from_le_bytes([damage[0], damage[1]])) % stream.len();
            stream[offset] ^= damage[2];
        }
        let is_damaged = stream != client_stream(framing, &records);
        let accepted = accepted_records(framing, SERVER_NONCE, &stream);
        assert_eq!(accepted, records[..accepted.len()]);
        assert_eq!(accepted.len() < records.len(), is_damaged);
    }
}
