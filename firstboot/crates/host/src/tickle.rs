//! A TCP "tickle ACK": makes the kernel find out now whether a connection's peer still knows it.
//!
//! This machine sends itself a segment that appears to come from the peer and is out of sequence.
//! The kernel replies with an ACK (RFC 793, 3.9). A peer that knows the connection ignores it, and
//! any other resets the connection.

use std::net::{Ipv4Addr, SocketAddrV4};

use anyhow::{Context, Result};
use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType, ipproto};

use super::system::Sysroot;

/// Tickles each of this machine's connections to one of these `peers`.
pub fn tickle(root: &Sysroot, peers: &[SocketAddrV4]) -> Result<()> {
    let table = root.read_text("/proc/net/tcp")?;
    let socket = rustix::net::socket_with(
        AddressFamily::INET,
        SocketType::RAW,
        SocketFlags::CLOEXEC,
        Some(ipproto::RAW),
    )
    .context("opening a raw socket")?;

    for (local, remote) in
        established_connections(&table).filter(|(_, remote)| peers.contains(remote))
    {
        rustix::net::sendto(
            &socket,
            &tickle_packet(remote, local),
            SendFlags::DONTWAIT,
            &SocketAddrV4::new(*local.ip(), 0),
        )
        .with_context(|| format!("trying the connection from {local} to {remote}"))?;
    }
    Ok(())
}

/// The local and remote endpoint of each established connection in `/proc/net/tcp`; see proc(5).
fn established_connections(table: &str) -> impl Iterator<Item = (SocketAddrV4, SocketAddrV4)> {
    let parse_endpoint = |field: &str| {
        let (address, port) = field.split_once(':')?;
        let address = Ipv4Addr::from(u32::from_str_radix(address, 16).ok()?.to_ne_bytes());
        Some(SocketAddrV4::new(
            address,
            u16::from_str_radix(port, 16).ok()?,
        ))
    };
    table.lines().filter_map(move |line| {
        match line.split_whitespace().take(4).collect::<Vec<_>>()[..] {
            [_, local, remote, "01"] => parse_endpoint(local).zip(parse_endpoint(remote)),
            _ => None,
        }
    })
}

/// An empty ACK with sequence number 0, which a firewall recognises by its URG flag. The kernel
/// fills in the IP header's checksum.
fn tickle_packet(from: SocketAddrV4, to: SocketAddrV4) -> Vec<u8> {
    const TCP: u8 = 6;
    const HEADER: u8 = 20;
    const URG_ACK: u8 = 0x30;

    let addresses = [from.ip().octets(), to.ip().octets()].concat();
    let segment = |checksum: u16| {
        let ports = [from.port().to_be_bytes(), to.port().to_be_bytes()].concat();
        [
            &ports[..],
            &[0; 8],
            &[HEADER << 2, URG_ACK, 0, 0],
            &checksum.to_be_bytes(),
            &[0; 2],
        ]
        .concat()
    };

    let checksummed = [&addresses[..], &[0, TCP, 0, HEADER], &segment(0)].concat();
    let sum = checksummed.chunks(2).fold(0_u16, |sum, pair| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes([pair[0], pair[1]]));
        sum + u16::from(carry)
    });

    [
        &[0x45, 0, 0, 2 * HEADER, 0, 0, 0, 0, 64, TCP, 0, 0][..],
        &addresses,
        &segment(!sum),
    ]
    .concat()
}

#[cfg(test)]
mod tests {
    use std::io::{ErrorKind, Read, Write};
    use std::net::{TcpListener, TcpStream};
    use std::time::Duration;

    use nix::sched::{CloneFlags, unshare};

    use super::*;
    use crate::runner::{Command, HostRunner, Runner};
    use crate::testing::Tree;

    #[test]
    fn a_connection_whose_far_end_is_gone_is_reset_and_a_good_one_goes_on() {
        crate::needs_root!();
        crate::needs_program!("iptables");
        let test = || {
            unshare(CloneFlags::CLONE_NEWNET).unwrap();
            let run = |program, line: &str| {
                HostRunner::unrestricted()
                    .run(&Command::new(program).args(line.split(' ')))
                    .unwrap();
            };
            run("ip", "link set lo up");
            let [(mut good, mut served), (mut stale, _unaware)] = [9420, 9421].map(|port| {
                let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
                (
                    TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap(),
                    listener.accept().unwrap().0,
                )
            });
            run(
                "iptables",
                "-A INPUT -p tcp --dport 9421 -j REJECT --reject-with tcp-reset",
            );
            // `/proc/net` is that of the process, and this thread has its own.
            let tree = Tree::from_text("/proc/\n");
            std::os::unix::fs::symlink("/proc/thread-self/net", tree.root().path("/proc/net"))
                .unwrap();

            tickle(
                &tree.root(),
                &[9420, 9421].map(|port| SocketAddrV4::new(Ipv4Addr::LOCALHOST, port)),
            )
            .unwrap();
            stale
                .set_read_timeout(Some(Duration::from_secs(10)))
                .unwrap();
            assert_eq!(
                stale.read(&mut [0]).unwrap_err().kind(),
                ErrorKind::ConnectionReset
            );
            served.write_all(b"x").unwrap();
            assert_eq!(good.read(&mut [0]).unwrap(), 1);
        };
        std::thread::spawn(test).join().unwrap();
    }
}
