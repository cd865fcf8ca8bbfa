//! Brings the status page from the lab's network namespace to this machine's loopback interface.

use std::io;
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::net::LabNetwork;

/// How long a node may take to accept a connection before the next one is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a node may stay silent. One that has lost its power never closes the connection.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(5);

/// Listens on loopback, on the port of the first target if that is free, and returns the address.
/// Each connection goes to the first of `targets` that accepts it.
pub(super) fn start(net: &LabNetwork, targets: Vec<SocketAddr>) -> Result<SocketAddr> {
    let preferred_port = targets.first().map_or(0, SocketAddr::port);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, preferred_port))
        .or_else(|_| TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))
        .context("listening on loopback")?;
    let address = listener.local_addr()?;

    // A thread inherits the namespace of the one that starts it, while a socket keeps its own.
    net.enter(|| {
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let targets = targets.clone();
                // The browser shows a failed connection, and the page tries again.
                thread::spawn(move || relay(&client, &targets));
            }
        });
        Ok(address)
    })
}

fn relay(client: &TcpStream, targets: &[SocketAddr]) -> io::Result<()> {
    let node = targets
        .iter()
        .find_map(|target| TcpStream::connect_timeout(target, CONNECT_TIMEOUT).ok())
        .ok_or(io::ErrorKind::HostUnreachable)?;
    node.set_read_timeout(Some(SILENCE_TIMEOUT))?;

    thread::scope(|scope| {
        scope.spawn(|| io::copy(&mut &*client, &mut &node));
        let copied = io::copy(&mut &node, &mut &*client);
        // This also ends the other direction.
        client.shutdown(Shutdown::Both)?;
        copied?;
        Ok(())
    })
}
