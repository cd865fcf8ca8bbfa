//! The proof of the storage key, with which each connection begins.

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};

use anyhow::{Context, Result};
use storage_lab::Daemon::{Chunkserver, Master, Metalogger, Mount};
use storage_lab::{Cluster, Daemon, MASTER_ADDRESS, Node, STORAGE_KEY, wait_until};

use crate::connection::{CLIENT_BLOB, CLIENT_PORT, Connection, KEEP_ALIVE, REGISTER_CLIENT};
use crate::images::freshness::{open_direct, read_byte};

const METALOGGER_PORT: u16 = 9419;
const CHUNKSERVER_PORT: u16 = 9420;
const DATA_PORT: u16 = 9422;
const PORTS: [u16; 4] = [METALOGGER_PORT, CHUNKSERVER_PORT, CLIENT_PORT, DATA_PORT];

const OTHER_KEY: &str = "ffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff";

/// One of the proof's three messages.
type Message = [u8; 40];

/// Node 0 runs all daemons, and node 1 none.
fn start_with_idle_node() -> Result<Option<Cluster>> {
    let Some(plan) = crate::plan(2) else {
        return Ok(None);
    };
    let plan = plan.with_key().daemons(0, &Daemon::ALL).daemons(1, &[]);
    plan.start().map(Some)
}

fn is_admitted(stream: TcpStream) -> bool {
    let port = stream.peer_addr().map(|server| server.port());
    let mut connection = Connection::on(stream);
    // This port answers no question before a registration, but sends keep-alives to those it has admitted.
    if port.is_ok_and(|port| port == CHUNKSERVER_PORT) {
        return connection.send(KEEP_ALIVE, &[]).is_ok()
            && connection.wait_for(&[KEEP_ALIVE]).is_ok();
    }
    connection.is_served()
}

fn admits_stock_peer(node: &Node, port: u16) -> Result<bool> {
    Ok(is_admitted(node.connect(MASTER_ADDRESS, port)?))
}

fn admits_key_of(node: &Node, port: u16) -> Result<bool> {
    let stream = node.connect(MASTER_ADDRESS, port)?;
    Ok(node.prove_key(&stream).is_ok() && is_admitted(stream))
}

/// Whether the mount's proxy lets a program register as a tool without the key.
fn proxy_admits_stock_tool(node: &Node) -> Result<bool> {
    const AS_TOOL: &[u8] = &[4];

    let location = fs::read(node.mount().join(".masterinfo"))?;
    let port = u16::from_be_bytes([location[4], location[5]]);
    let mut tool = Connection::on(node.connect(Ipv4Addr::LOCALHOST, port)?);
    tool.send(REGISTER_CLIENT, &[CLIENT_BLOB, AS_TOOL, &[0; 8]].concat())?;
    Ok(tool.answer_to(REGISTER_CLIENT).is_ok())
}

fn read_message(stream: &mut TcpStream) -> Result<Message> {
    let mut message = [0; _];
    stream.read_exact(&mut message)?;
    Ok(message)
}

/// What the peer sends until it ends the connection.
fn read_rest(mut stream: TcpStream) -> Vec<u8> {
    let mut rest = Vec::new();
    // The end may be a reset.
    let _ = stream.read_to_end(&mut rest);
    rest
}

fn accept(listener: &TcpListener) -> Result<TcpStream> {
    let mut accepted = None;
    wait_until("a connection", || {
        accepted = listener.accept().ok();
        accepted.is_some()
    })?;
    Ok(accepted.context("no connection")?.0)
}

#[test]
fn a_peer_without_the_key_is_served_on_no_port() -> Result<()> {
    let Some(cluster) = start_with_idle_node()? else {
        return Ok(());
    };
    let (server, peer) = (cluster.node(0), cluster.node(1));
    let admitted = |admits: fn(&Node, u16) -> Result<bool>, node| {
        let results = PORTS.into_iter().map(|port| admits(node, port));
        results.collect::<Result<Vec<bool>>>()
    };

    assert_eq!(admitted(admits_key_of, peer)?, [true; 4]);
    assert_eq!(admitted(admits_stock_peer, peer)?, [false; 4]);
    assert_eq!(admitted(admits_stock_peer, server)?, [false; 4]);
    assert!(!proxy_admits_stock_tool(server)?);
    peer.write_key_file(&format!("send {OTHER_KEY}\n"))?;
    assert_eq!(admitted(admits_key_of, peer)?, [false; 4]);

    // Six refusals of a stock peer have made one line.
    let log = server.log(Master);
    assert_eq!(log.matches("it proves no key").count(), 1, "{log}");
    assert!(
        log.contains("refused 192.0.2.2: it has another key"),
        "{log}"
    );

    let required = fs::read_to_string(server.key_file())?;
    server.write_key_file(&format!("{required}stock 192.0.2.2/31\nstock 127.0.0.0/8"))?;
    assert_eq!(
        admitted(admits_stock_peer, peer)?,
        [false, false, true, true]
    );
    assert_eq!(admitted(admits_stock_peer, server)?, [false; 4]);
    assert!(!proxy_admits_stock_tool(server)?);

    server.write_key_file(&format!("{required}stock any # for now\n"))?;
    assert_eq!(admitted(admits_stock_peer, peer)?, [true; 4]);
    assert_eq!(admitted(admits_key_of, peer)?, [false; 4]);
    assert!(proxy_admits_stock_tool(server)?);

    peer.write_key_file(&required)?;
    for line in ["stock 192.0.2.2", "stock 0.0.0.0/33", "accept 00", "accept"] {
        server.write_key_file(&format!("{required}stock any\n{line}\n"))?;
        assert_eq!(admitted(admits_stock_peer, peer)?, [false; 4], "{line}");
        assert_eq!(admitted(admits_key_of, peer)?, [false; 4], "{line}");
    }
    assert!(server.log(Master).contains("line 4 of "));
    fs::remove_file(server.key_file())?;
    assert_eq!(admitted(admits_stock_peer, peer)?, [false; 4]);
    assert_eq!(admitted(admits_key_of, peer)?, [false; 4]);
    Ok(())
}

#[test]
fn every_connection_between_the_programs_proves_the_key() -> Result<()> {
    let Some(plan) = crate::plan(2) else {
        return Ok(());
    };
    let cluster = plan
        .with_key()
        .daemons(1, &[Metalogger, Mount])
        .setting(Master, "WRITES_DELAY_INIT = 0\nREPLICATIONS_DELAY_INIT = 0")
        .start()?;
    let (first, second) = (cluster.node(0), cluster.node(1));
    let file = |node: &Node, name: &str| node.mount().join(name);

    fs::write(file(second, "copied"), "old")?;
    second.start(Chunkserver)?;
    wait_until("the second copy", || second.chunk_files().len() == 1)?;
    fs::write(file(second, "disk"), "new")?;
    assert_eq!(second.chunk_files().len(), 2);
    for name in ["copied", "disk"] {
        first.check_copies(&file(first, name))?;
    }

    // Each kind of read makes its own connection only on a mount that has none yet.
    assert_eq!(fs::read(file(first, "copied"))?, b"old");
    first.stop(Mount)?;
    first.start(Mount)?;
    let direct = open_direct(first)?;
    assert_eq!(read_byte(&direct, 0)?, Some(b'n'));
    drop(direct);

    // The mounts, the chunkservers and the metalogger all come back.
    first.stop(Master)?;
    first.start(Master)?;
    fs::write(file(second, "after-the-restart"), "newer")?;
    cluster.wait_for_chunkservers(2)?;
    wait_until("the change in the metalogger's log", || {
        fs::read_to_string(second.state(Metalogger).join("changelog_ml.0.mfs"))
            .is_ok_and(|log| log.contains("after-the-restart"))
    })?;
    let (master, key) = (MASTER_ADDRESS.to_string(), second.key_file());
    second.run("mfssupervisor", &[&"-H", &master, &"-s", &"-k", &key])?;

    for node in cluster.nodes() {
        for daemon in Daemon::ALL {
            let log = node.log(daemon);
            assert!(!log.contains("storage key: refused"), "{log}");
        }
    }
    Ok(())
}

#[test]
fn a_server_without_the_key_gets_no_request() -> Result<()> {
    let Some(plan) = crate::plan(1) else {
        return Ok(());
    };
    let cluster = plan.with_key().create()?;
    let node = cluster.node(0);
    let master = format!("MASTER_HOST = {}", node.address());

    for (daemon, port) in [
        (Metalogger, METALOGGER_PORT),
        (Chunkserver, CHUNKSERVER_PORT),
    ] {
        let listener = node.listen(port)?;
        node.set(daemon, &master)?;
        node.start(daemon)?;

        // The impostor returns the client's own proof.
        let mut nonces = Vec::new();
        wait_until("the refusal of the impostor", || {
            if let Ok(mut stream) = accept(&listener)
                && let Ok(mut greeting) = read_message(&mut stream)
            {
                nonces.push(greeting[8..24].to_vec());
                greeting[3] = b'2';
                let _ = stream.write_all(&greeting);
                assert_eq!(read_rest(stream), b"");
            }
            nonces.len() > 1 && node.log(daemon).contains("it has not proved our key")
        })?;
        assert_ne!(nonces[0], nonces[1]);

        // A silent server is given up, and holds up neither a reload nor a stop.
        assert_eq!(read_rest(accept(&listener)?).len(), size_of::<Message>());
        let mut silent = accept(&listener)?;
        read_message(&mut silent)?;
        node.reload(daemon)?;
        assert_eq!(read_rest(silent), b"");
        let _silent = accept(&listener)?;
        node.stop(daemon)?;
        assert!(node.log(daemon).contains("process exited successfully"));
    }
    Ok(())
}

#[test]
fn a_proof_cannot_be_passed_on_or_repeated() -> Result<()> {
    let Some(cluster) = start_with_idle_node()? else {
        return Ok(());
    };
    let (server, absent) = (cluster.node(0), cluster.node(1));

    // A node greets the absent one's address, and whoever has that passes the greeting on.
    let listener = absent.listen(DATA_PORT)?;
    let client = server.connect(absent.address(), DATA_PORT)?;
    std::thread::scope(|scope| {
        let proof = scope.spawn(|| server.prove_key(&client));
        let greeting = read_message(&mut accept(&listener)?)?;
        let mut onward = absent.connect(server.address(), DATA_PORT)?;
        onward.write_all(&greeting)?;
        assert_eq!(read_rest(onward), b"");
        assert!(proof.join().is_ok_and(|result| result.is_err()));
        anyhow::Ok(())
    })?;

    // A recorded proof fails even on a connection with the same addresses and ports.
    let (mut stream, [greeting, confirmation]) = record_proof(absent)?;
    stream.write_all(&greeting)?;
    read_message(&mut stream)?;
    stream.write_all(&confirmation)?;
    assert!(!is_admitted(stream));
    assert!(server.log(Master).contains("its proof is wrong"));
    Ok(())
}

/// Proves the key to the metadata server. Returns a new connection from the same port, and the two
/// messages that the client has sent on the first.
fn record_proof(node: &Node) -> Result<(TcpStream, [Message; 2])> {
    const ONLY_ONE_PORT: &str = "echo 40000 40000 >/proc/sys/net/ipv4/ip_local_port_range";

    node.run("sh", &[&"-c", &ONLY_ONE_PORT])?;
    let stream = node.connect(MASTER_ADDRESS, CLIENT_PORT)?;
    let prover = node.programs().find("mfssupervisor");
    let traced = std::process::Command::new("strace")
        .args(["-xx", "-s99", "--trace=sendto"])
        .arg(prover.context("mfssupervisor is missing")?)
        .arg("-K")
        .arg(node.key_file())
        .stdin(std::os::fd::OwnedFd::from(stream.try_clone()?))
        .output()?;
    let trace = String::from_utf8(traced.stderr)?.replace(r"\x", "");
    let sent: Vec<Message> = trace
        .split('"')
        .filter_map(cias_host::hex::decode)
        .collect();

    // Closing with unread input resets the connection, which frees the port at once.
    stream.peek(&mut [0])?;
    drop(stream);
    let messages = sent.try_into().ok().with_context(|| trace.clone())?;
    Ok((node.connect(MASTER_ADDRESS, CLIENT_PORT)?, messages))
}

#[test]
fn silent_peers_are_dropped_and_hold_nobody_up() -> Result<()> {
    /// More than a port keeps waiting.
    const CROWD: usize = 300;

    let Some(cluster) = start_with_idle_node()? else {
        return Ok(());
    };
    let (server, peer) = (cluster.node(0), cluster.node(1));

    for port in [CLIENT_PORT, DATA_PORT] {
        let mut crowd = Vec::new();
        for _ in 0..CROWD {
            let mut stream = peer.connect(MASTER_ADDRESS, port)?;
            stream.write_all(b"KEY")?;
            crowd.push(stream);
        }
        assert!(admits_key_of(peer, port)?);

        let mut garbage = peer.connect(MASTER_ADDRESS, port)?;
        garbage.write_all(&[0xff; 1000])?;
        crowd.push(garbage);
        for mut stream in crowd {
            // A timeout would be another error.
            let end = stream.read(&mut [0]).map_err(|error| error.kind());
            let is_dropped = matches!(end, Ok(0) | Err(std::io::ErrorKind::ConnectionReset));
            assert!(is_dropped, "{end:?}");
        }
    }
    for daemon in [Master, Chunkserver] {
        let log = server.log(daemon);
        assert!(log.contains("not finished its proof in time"), "{log}");
        assert!(log.matches("storage key:").count() < 10, "{log}");
    }
    Ok(())
}

#[test]
fn the_key_changes_while_the_storage_runs() -> Result<()> {
    let Some(plan) = crate::plan(2) else {
        return Ok(());
    };
    let cluster = plan.setting(Master, "WRITES_DELAY_INIT = 0").start()?;
    let (first, second) = (cluster.node(0), cluster.node(1));
    // New connections from the second node to both nodes' servers must work.
    let check = |text: &str| {
        second.stop(Mount)?;
        second.start(Mount)?;
        let file = second.mount().join("file");
        fs::write(&file, text)?;
        second.check_copies(&file)
    };

    // The daemons take the setting up when they reload.
    let (old, new) = (STORAGE_KEY, OTHER_KEY);
    for node in cluster.nodes() {
        node.require_key()?;
        node.write_key_file(&format!("accept {old}\nstock any"))?;
    }
    for (node, daemon) in [(first, Master), (first, Chunkserver), (second, Chunkserver)] {
        node.reload(daemon)?;
        wait_until("the reload", || {
            node.log(daemon).contains("socket address hasn't changed")
        })?;
    }

    for round in [
        format!("send {old}\naccept {old}\nstock any"),
        format!("send {old}\naccept {old}"),
        format!("send {old}\naccept {old}\naccept {new}"),
        format!("send {new}\naccept {old}\naccept {new}"),
        format!("send {new}\naccept {new}"),
    ] {
        for node in cluster.nodes() {
            node.write_key_file(&round)?;
            check(&round)?;
        }
    }

    assert!(!admits_stock_peer(second, CLIENT_PORT)?);
    second.write_key_file(&format!("send {old}"))?;
    assert!(!admits_key_of(second, CLIENT_PORT)?);
    // The first node's mount has never proved anything, and keeps its open connection.
    assert!(first.mount().join("file").exists());
    Ok(())
}
