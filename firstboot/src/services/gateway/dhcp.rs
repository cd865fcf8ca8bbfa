//! Asks a DHCP server for its options, as a host with a fixed address may (DHCPINFORM, RFC 2131 3.4). That takes no lease.

use std::net::{Ipv4Addr, UdpSocket};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

const PORT: u16 = 67;
const WAIT: Duration = Duration::from_secs(3);

/// Fails unless `server` answers the host with the address `own`.
pub fn ask(own: Ipv4Addr, server: Ipv4Addr) -> Result<()> {
    let number = std::process::id().to_be_bytes();
    // A request from Ethernet, with its number and the client's address; a locally administered MAC address follows.
    let mut request = [
        [1, 1, 6, 0],
        number,
        [0; 4],
        own.octets(),
        [0; 4],
        [0; 4],
        [0; 4],
        [2, 0, 0, 0],
    ]
    .concat();
    request.resize(236, 0);
    // The magic cookie, the type of the message, and the end.
    request.extend([99, 130, 83, 99, 53, 1, 8, 255]);
    request.resize(300, 0);
    // dnsmasq answers to the port that such a request came from.
    let socket = UdpSocket::bind((own, 0)).with_context(|| format!("sending from {own}"))?;
    socket.set_read_timeout(Some(WAIT))?;
    socket.connect((server, PORT))?;
    let mut answer = [0; 1500];
    socket
        .send(&request)
        .and_then(|_| socket.recv(&mut answer))
        .with_context(|| format!("{server} does not answer"))?;
    ensure!(
        answer[0] == 2 && answer[4..8] == number,
        "{server} has answered something else"
    );
    Ok(())
}
