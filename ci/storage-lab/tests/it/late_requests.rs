//! A request that its sender has given up changes nothing if it arrives after all.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::os::unix::fs::MetadataExt;

use anyhow::{Context, Result};
use storage_lab::{Cluster, Node, wait_until};

use crate::connection::{CLIENT_BLOB, CLIENT_PORT, Connection, REGISTER_CLIENT};
use crate::copies::{HEADER_BYTES, shell, start, write};

const DATA_PORT: u16 = 9422;
const WRITE_STATUS: u32 = 211;
const WRITE_DATA: u32 = 212;

/// Reads up to the end of the next packet of this type, and returns all those bytes.
fn receive_through(stream: &mut TcpStream, wanted: u32) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    loop {
        let mut header = [[0; 4]; 2];
        stream.read_exact(header.as_flattened_mut())?;
        let [kind, length] = header.map(u32::from_be_bytes);
        let mut body = vec![0; length.try_into()?];
        stream.read_exact(&mut body)?;
        bytes.extend([header.as_flattened(), &body].concat());
        if kind == wanted {
            return Ok(bytes);
        }
    }
}

/// A stand-in for a network or a stalled server that holds the first attempt of a write back.
struct HeldWrite {
    packets: Vec<u8>,
    was_reset: bool,
}

impl HeldWrite {
    /// Runs `script` on a node that has not used a chunkserver yet. The mount's first connection
    /// ends here, and breaks after `meanwhile`.
    fn capture(node: &Node, script: &str, meanwhile: impl FnOnce() -> Result<()>) -> Result<Self> {
        let listener = node.listen(DATA_PORT)?;
        let rules = format!(
            "add table held; add chain held out {{ type nat hook output priority 0; }}
            add rule held out tcp dport {DATA_PORT} dnat to {}",
            node.address()
        );
        node.run("nft", &[&rules])?;

        std::thread::scope(|scope| {
            let writer = scope.spawn(|| shell(node, script));
            let mut accepted = None;
            wait_until("the mount's connection", || {
                accepted = listener.accept().ok();
                accepted.is_some()
            })?;
            drop(listener);
            let (mut stream, _) = accepted.context("no connection")?;
            let packets = receive_through(&mut stream, WRITE_DATA)?;
            meanwhile()?;

            // On a slow machine the mount has given up by now.
            let _ = stream.shutdown(Shutdown::Write);
            let end = stream.read_to_end(&mut Vec::new());
            let was_reset = end.is_err_and(|error| error.kind() == ErrorKind::ConnectionReset);
            node.run("nft", &[&"delete table held"])?;
            writer.join().expect("the writer does not panic")?;
            Ok(Self { packets, was_reset })
        })
    }

    /// Returns when the chunkserver has stored or refused the write.
    fn deliver(&self, server: &Node) -> Result<()> {
        let mut stream = server.connect(server.address(), DATA_PORT)?;
        stream.write_all(&self.packets)?;
        // A refusal can also end the connection.
        if receive_through(&mut stream, WRITE_STATUS).is_ok_and(|status| status.ends_with(&[0])) {
            receive_through(&mut stream, WRITE_STATUS)?;
        }
        Ok(())
    }
}

/// The first three bytes of the oldest chunk, as they are on the disk.
fn stored_text(cluster: &Cluster) -> Result<String> {
    let bytes = fs::read(&cluster.node(1).chunk_files()[0])?;
    Ok(String::from_utf8(bytes[HEADER_BYTES..][..3].to_vec())?)
}

#[test]
fn a_late_write_or_discard_does_not_undo_a_flushed_write() -> Result<()> {
    for request in [&write("file", "two"), "fallocate --punch-hole -l 3 file"] {
        let Some(cluster) = start(1)? else {
            return Ok(());
        };
        let (client, server) = (cluster.node(0), cluster.node(1));
        shell(server, &write("file", "one"))?;
        let held = HeldWrite::capture(client, request, || Ok(()))?;

        let versions = server.chunk_files();
        shell(client, &write("file", "new"))?;
        assert_eq!(
            server.chunk_files(),
            versions,
            "a good write cost a version"
        );

        held.deliver(server)?;
        assert_eq!(stored_text(&cluster)?, "new", "{request}");
        assert!(held.was_reset);
    }
    Ok(())
}

#[test]
fn a_late_write_does_not_change_a_snapshot() -> Result<()> {
    let Some(cluster) = start(1)? else {
        return Ok(());
    };
    let (client, server) = (cluster.node(0), cluster.node(1));
    shell(server, &write("file", "one"))?;
    let [file, snapshot] = ["file", "snapshot"].map(|name| server.mount().join(name));
    let held = HeldWrite::capture(client, &write("file", "two"), || {
        server.run("mfsmakesnapshot", &[&file, &snapshot]).map(drop)
    })?;
    assert_eq!(shell(client, "cat snapshot file")?, "onetwo");

    held.deliver(server)?;
    assert_eq!(stored_text(&cluster)?, "one");
    Ok(())
}

#[test]
fn a_late_truncate_does_not_undo_a_flushed_write() -> Result<()> {
    const RECONNECT: &[u8] = &[3];
    const VERSION: &[u8] = b"\0\x04\x39\x0a";
    const TRUNCATE: u32 = 464;

    let Some(cluster) = start(1)? else {
        return Ok(());
    };
    let node = cluster.node(0);
    shell(node, &write("file", "old"))?;
    let inode = u32::try_from(fs::metadata(node.mount().join("file"))?.ino())?;
    // The request's number and the file. The flags, the user, the group and the length are 0.
    let truncate = [&[0, 0, 0, 1], &inode.to_be_bytes()[..], &[0; 17]].concat();

    let mut abandoned = Connection::open(node, CLIENT_PORT)?;
    let session = abandoned.open_session("client")?;
    let mut current = Connection::open(node, CLIENT_PORT)?;
    current.send(
        REGISTER_CLIENT,
        &[CLIENT_BLOB, RECONNECT, &session, VERSION].concat(),
    )?;
    current.answer_to(REGISTER_CLIENT)?;
    current.send(TRUNCATE, &truncate)?;
    current.answer_to(TRUNCATE)?;
    shell(node, &write("file", "n"))?;

    // Either the answer or the end of the connection shows that the request has had its chance.
    let _ = abandoned
        .send(TRUNCATE, &truncate)
        .and_then(|()| abandoned.answer_to(TRUNCATE));
    assert_eq!(shell(cluster.node(1), "cat file")?, "n");
    assert!(current.is_served());
    Ok(())
}

#[test]
fn the_end_of_a_write_does_not_undo_another_nodes_truncate() -> Result<()> {
    let Some(cluster) = start(1)? else {
        return Ok(());
    };
    let (client, server) = (cluster.node(0), cluster.node(1));
    shell(server, "truncate -s 128M file")?;
    HeldWrite::capture(client, &write("file", "one"), || {
        shell(server, "truncate -s 64M file").map(drop)
    })?;

    let length = shell(server, "stat --cached=never --printf %s file")?;
    assert_eq!(length.parse::<u64>()?, 64 << 20);
    Ok(())
}
