//! A minimal client for the metadata server's protocol, which the `MooseFS` web view uses too
//! (docs/dev/facts.md 18). Every version answers these requests without a login, but a closed
//! storage wants the [proof of its key](super::proof) first. Chunkservers frame their messages in the
//! same way.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cias_host::system::Sysroot;

use super::chunk_file::{BLOCKS_PER_CHUNK, ZEROS_CHECKSUM};
use super::decide::Chunkserver;
use super::dialect::Dialect;
use super::key_file::{KeyFile, StorageKey};
use super::{CHUNKSERVER_PORT, proof};

/// The metadata server's port for mounts and queries.
pub const MASTER_CLIENT_PORT: u16 = 9421;

/// The timeout for connecting, and for each read or write.
const IO_TIMEOUT: Duration = Duration::from_secs(5);

/// The message type that requests the chunkserver list. A reply's type is its request's plus one.
pub(super) const LIST_CHUNKSERVERS: u32 = 500;

/// The message type that asks a chunkserver for the checksums of a chunk's blocks.
const GET_CHECKSUMS: u32 = 302;

/// The message type of a keep-alive, which may arrive at any time.
pub(crate) const KEEP_ALIVE: u32 = 0;

/// An upper bound on the size of a reply, well above any chunkserver list.
const MAX_REPLY_BYTES: usize = 1 << 20;

/// Whether the TCP port accepts connections.
pub fn is_port_open(address: Ipv4Addr, port: u16) -> bool {
    connect(SocketAddrV4::new(address, port)).is_ok()
}

/// Whether the metadata server answers a request. An open port does not prove that, because the
/// kernel accepts connections for a server that hangs. A server that refuses the storage key does not
/// hang, and still serves its open connections, so that counts as an answer.
pub fn is_master_responsive(server: SocketAddrV4) -> bool {
    let Ok(mut stream) = connect(server) else {
        return false;
    };
    // A request without the key is refused, but that still tells whether the server hangs.
    let key = own_key().unwrap_or_default();
    let reply = send_first_message(&mut stream, key, LIST_CHUNKSERVERS, &[])
        .and_then(|()| read_reply(LIST_CHUNKSERVERS + 1, &mut stream));
    !reply.is_err_and(|error| is_timeout(&error))
}

fn is_timeout(error: &anyhow::Error) -> bool {
    let kind = error.downcast_ref().map(io::Error::kind);
    matches!(kind, Some(ErrorKind::WouldBlock | ErrorKind::TimedOut))
}

fn connect(server: SocketAddrV4) -> Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&SocketAddr::V4(server), IO_TIMEOUT)?;
    stream.set_read_timeout(Some(IO_TIMEOUT))?;
    stream.set_write_timeout(Some(IO_TIMEOUT))?;
    Ok(stream)
}

/// Lists all chunkservers that the metadata server knows, including disconnected ones.
pub fn list_chunkservers(dialect: &Dialect, server: SocketAddrV4) -> Result<Vec<Chunkserver>> {
    send_message(server, LIST_CHUNKSERVERS, &[])
        .and_then(|mut stream| read_chunkserver_list(dialect, &mut stream))
        .with_context(|| format!("asking mfsmaster at {server} for its chunkservers"))
}

/// The checksum of each block, as the chunkserver at `address` has stored it. `None` if it has no
/// usable copy of this version.
pub fn read_checksums(address: Ipv4Addr, id: u64, version: u32) -> Result<Option<Vec<u32>>> {
    let server = SocketAddrV4::new(address, CHUNKSERVER_PORT);
    let request = [&id.to_be_bytes()[..], &version.to_be_bytes()].concat();
    exchange(server, GET_CHECKSUMS, &request)
        .and_then(|reply| parse_checksums(&request, &reply))
        .with_context(|| format!("asking the chunkserver at {server} for checksums"))
}

/// The reply repeats the request, and adds either the table or one byte of status.
fn parse_checksums(request: &[u8], reply: &[u8]) -> Result<Option<Vec<u32>>> {
    match reply.strip_prefix(request).map(<[u8]>::as_chunks) {
        Some(([], [_status])) => Ok(None),
        Some((table, [])) if table.len() == BLOCKS_PER_CHUNK => {
            // Blocks after the end of a copy have either value.
            let checksum = |entry: &[u8; 4]| match u32::from_be_bytes(*entry) {
                0 => ZEROS_CHECKSUM,
                checksum => checksum,
            };
            Ok(Some(table.iter().map(checksum).collect()))
        }
        _ => bail!(
            "its reply of {} bytes is not the chunk's table",
            reply.len()
        ),
    }
}

/// Sends a request and returns the body of the reply.
pub(super) fn send_request(server: SocketAddrV4, kind: u32, body: &[u8]) -> Result<Vec<u8>> {
    exchange(server, kind, body).with_context(|| format!("asking mfsmaster at {server}"))
}

/// Sends a request to any daemon, and returns the body of its reply.
pub(super) fn exchange(server: SocketAddrV4, kind: u32, body: &[u8]) -> Result<Vec<u8>> {
    read_reply(kind + 1, &mut send_message(server, kind, body)?)
}

/// Sends a message on a new connection.
pub(crate) fn send_message(server: SocketAddrV4, kind: u32, body: &[u8]) -> Result<TcpStream> {
    let mut stream = connect(server)?;
    send_first_message(&mut stream, own_key()?, kind, body)?;
    Ok(stream)
}

/// A socket always leads to the real machine's daemons, so the real machine's key applies.
fn own_key() -> Result<Option<StorageKey>> {
    Ok(KeyFile::configured(&Sysroot::default())?.and_then(|file| file.send))
}

fn send_first_message(
    stream: &mut TcpStream,
    key: Option<StorageKey>,
    kind: u32,
    body: &[u8],
) -> Result<()> {
    if let Some(key) = key {
        proof::prove(stream, key)?;
    }

    let length = u32::try_from(body.len())?;
    Ok(stream.write_all(&[&kind.to_be_bytes(), &length.to_be_bytes(), body].concat())?)
}

pub(crate) fn read_u32(stream: &mut impl Read) -> Result<u32> {
    let mut bytes = [0; 4];
    stream.read_exact(&mut bytes)?;
    Ok(u32::from_be_bytes(bytes))
}

/// Reads the body of the next message, which must be of the `wanted` type. Skips keep-alives.
pub(super) fn read_reply(wanted: u32, stream: &mut impl Read) -> Result<Vec<u8>> {
    let length = loop {
        let kind = read_u32(stream)?;
        let length = usize::try_from(read_u32(stream)?)?;
        match (kind, length) {
            _ if kind == wanted && length <= MAX_REPLY_BYTES => break length,
            (KEEP_ALIVE, 0) => {}
            (KEEP_ALIVE, 4) => {
                read_u32(stream)?;
            }
            _ => bail!("found message {kind} of {length} bytes, wanted {wanted}"),
        }
    };

    let mut body = vec![0; length];
    stream.read_exact(&mut body)?;
    Ok(body)
}

fn read_chunkserver_list(dialect: &Dialect, stream: &mut impl Read) -> Result<Vec<Chunkserver>> {
    let records = read_reply(LIST_CHUNKSERVERS + 1, stream)?;
    let length = records.len();
    let size = dialect.chunkserver_record_size;
    ensure!(
        length % size == 0,
        "found a list of {length} bytes, wanted records of {size} as version {} has them",
        dialect.version.trim_end_matches('.')
    );

    Ok(records.chunks_exact(size).map(parse_chunkserver).collect())
}

/// Parses the start of a chunkserver record, which is the same in every version: a flag byte whose
/// lowest bit means "disconnected", three bytes of version, and the address.
pub(super) fn parse_chunkserver(record: &[u8]) -> Chunkserver {
    Chunkserver {
        address: Ipv4Addr::new(record[4], record[5], record[6], record[7]),
        is_connected: record[0] & 1 == 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::moosefs::dialect::{V1_6, V3_0};

    /// A chunkserver record captured from 3.0.117.
    const RECORDED: &str = "000300ea0afe000124ce0001000000000400f00000000000384000000000000000000000000000000000000000000000000000000000000000000000000000000000000000";

    fn decode_hex(hex: &str) -> Vec<u8> {
        (0..hex.len())
            .step_by(2)
            .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap())
            .collect()
    }

    fn message(kind: u32, body: &[u8]) -> Vec<u8> {
        let length = u32::try_from(body.len()).unwrap();
        [&kind.to_be_bytes()[..], &length.to_be_bytes(), body].concat()
    }

    #[test]
    fn a_master_that_refuses_is_responsive_and_a_silent_one_is_not() {
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        let server = SocketAddrV4::new(Ipv4Addr::LOCALHOST, port);

        std::thread::scope(|scope| {
            scope.spawn(|| drop(listener.accept()));
            assert!(is_master_responsive(server));
        });
        assert!(!is_master_responsive(server));
    }

    #[test]
    fn a_server_that_does_not_prove_the_key_gets_no_request() {
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = listener.local_addr().unwrap().port();
        let send = |stream: &mut TcpStream| {
            send_first_message(stream, Some(StorageKey([7; 32])), LIST_CHUNKSERVERS, &[])
        };
        let open = || {
            let client = connect(SocketAddrV4::new(Ipv4Addr::LOCALHOST, port)).unwrap();
            (client, listener.accept().unwrap().0)
        };

        // The impostor returns the client's own proof.
        let (mut client, mut impostor) = open();
        std::thread::scope(|scope| {
            let request = scope.spawn(move || send(&mut client));
            let mut greeting = [0; 40];
            impostor.read_exact(&mut greeting).unwrap();
            greeting[3] = b'2';
            impostor.write_all(&greeting).unwrap();
            let error = request.join().unwrap().unwrap_err();
            assert!(error.to_string().contains("has not proved"), "{error}");
            assert!(!is_timeout(&error));
        });
        assert_eq!(impostor.read(&mut [0]).unwrap(), 0);

        // A server that hangs must be told from one that refuses.
        let (mut client, _silent) = open();
        let short = Some(Duration::from_millis(1));
        client.set_read_timeout(short).unwrap();
        assert!(is_timeout(&send(&mut client).unwrap_err()));
    }

    #[test]
    fn a_table_of_checksums_has_one_value_for_empty_blocks() {
        let parse = |rest: &[u8]| parse_checksums(b"id", &[&b"id"[..], rest].concat());
        let mut table = [0; 4096];
        table[3] = 7;

        assert_eq!(parse(&table).unwrap().unwrap()[..2], [7, ZEROS_CHECKSUM]);
        assert_eq!(parse(&[19]).unwrap(), None);
        assert!(parse(&table[4..]).is_err());
    }

    #[test]
    fn parses_each_dialects_list_and_rejects_malformed_replies() {
        let recorded = decode_hex(RECORDED);
        let mut disconnected_record = recorded.clone();
        (disconnected_record[0], disconnected_record[7]) = (5, 2);
        let connected = Chunkserver {
            address: [10, 254, 0, 1].into(),
            is_connected: true,
        };
        let disconnected = Chunkserver {
            address: [10, 254, 0, 2].into(),
            is_connected: false,
        };

        let list = message(
            LIST_CHUNKSERVERS + 1,
            &[recorded.clone(), disconnected_record].concat(),
        );
        assert_eq!(
            read_chunkserver_list(&V3_0, &mut &list[..]).unwrap(),
            [connected, disconnected]
        );
        assert_eq!(
            read_chunkserver_list(&V3_0, &mut &message(LIST_CHUNKSERVERS + 1, b"")[..]).unwrap(),
            []
        );
        let one = message(LIST_CHUNKSERVERS + 1, &recorded[..54]);
        assert_eq!(
            read_chunkserver_list(&V1_6, &mut &one[..]).unwrap(),
            [connected]
        );
        let with_keep_alives = [
            message(KEEP_ALIVE, b""),
            message(KEEP_ALIVE, &[0; 4]),
            one.clone(),
        ]
        .concat();
        assert_eq!(
            read_chunkserver_list(&V1_6, &mut &with_keep_alives[..]).unwrap(),
            [connected]
        );

        for (answer, wanted) in [
            (one.clone(), "records of 69 as version 3.0"),
            (message(777, b"xx"), "message 777 of 2 bytes"),
            (list[..40].to_vec(), "failed to fill"),
            (
                [
                    (LIST_CHUNKSERVERS + 1).to_be_bytes(),
                    u32::MAX.to_be_bytes(),
                ]
                .concat(),
                "message 501 of 4294967295",
            ),
        ] {
            let error = format!(
                "{:#}",
                read_chunkserver_list(&V3_0, &mut &answer[..]).unwrap_err()
            );
            assert!(error.contains(wanted), "{error}");
        }
    }
}
