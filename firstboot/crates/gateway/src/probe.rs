//! Asks the gateway's DNS and proxy as a client would.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream, UdpSocket};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

pub use super::schema::OWN_NAME;

/// How long an answer may take.
const LIMIT: Duration = Duration::from_secs(2);

/// The address that `server` gives for `name` (RFC 1035, 4.1).
pub fn dns(server: Ipv4Addr, name: &str) -> Result<Ipv4Addr> {
    let ask = || -> Result<Ipv4Addr> {
        // Recursion is desired, and one question follows: for type A in class IN.
        let mut question = [
            &fastrand::u16(..).to_be_bytes()[..],
            &[1, 0, 0, 1, 0, 0, 0, 0, 0, 0],
        ]
        .concat();
        for label in name.split('.') {
            question.push(u8::try_from(label.len())?);
            question.extend(label.bytes());
        }
        question.extend([0, 0, 1, 0, 1]);
        let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
        socket.set_read_timeout(Some(LIMIT))?;
        socket.connect((server, 53))?;
        socket.send(&question)?;
        let mut answer = [0; 512];
        let length = socket.recv(&mut answer).context("no answer")?;
        ensure!(answer[..2] == question[..2], "it answered another question");
        // The first record follows the question, and its name is a pointer to that.
        match answer[..length].get(question.len()..) {
            Some([0xc0, _, 0, 1, 0, 1, _, _, _, _, 0, 4, address @ ..]) if address.len() >= 4 => {
                Ok(Ipv4Addr::new(
                    address[0], address[1], address[2], address[3],
                ))
            }
            _ => anyhow::bail!("it has no address for it (code {})", answer[3] & 15),
        }
    };
    ask().with_context(|| format!("asking the DNS at {server} for {name}"))
}

/// Does the gateway's proxy answer at this address and port?
pub fn proxy(address: Ipv4Addr, port: u16) -> Result<()> {
    let ask = || -> Result<()> {
        let mut stream = TcpStream::connect_timeout(&(address, port).into(), LIMIT)?;
        stream.set_read_timeout(Some(LIMIT))?;
        // No row can have a name without a dot.
        stream.write_all(b"HEAD / HTTP/1.1\r\nHost: probe\r\nConnection: close\r\n\r\n")?;
        let mut answer = Vec::new();
        stream
            .take(4096)
            .read_to_end(&mut answer)
            .context("no answer")?;
        ensure!(
            String::from_utf8_lossy(&answer).contains("x-cias-gateway:"),
            "another server answers"
        );
        Ok(())
    };
    ask().with_context(|| format!("asking the proxy at {address}:{port}"))
}
