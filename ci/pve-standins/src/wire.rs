//! A stand-in for corosync's messages between the daemons: one request and one reply over TCP. Each
//! has an HMAC, keyed by the cluster's key, that also covers a challenge which the server chose for
//! this connection.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use hmac::{Hmac, KeyInit, Mac};
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::Sha256;

/// The TCP port on which pmxcfs listens for its peers.
pub const PMXCFS_PORT: u16 = 5407;

/// More than the largest database, in base64.
const MAX_MESSAGE_SIZE: usize = 64 << 20;
/// A peer that sends nothing for this long counts as unreachable.
pub const PEER_TIMEOUT: Duration = Duration::from_secs(3);

type HmacTag = [u8; 32];
type Challenge = [u8; 16];

/// The cluster's key, and the protocol it is used for, so that messages of one are invalid in
/// another.
#[derive(Clone)]
pub struct ChannelKey {
    key: Arc<Vec<u8>>,
    purpose: &'static str,
}

impl ChannelKey {
    pub fn new(key: Vec<u8>, purpose: &'static str) -> Self {
        Self {
            key: Arc::new(key),
            purpose,
        }
    }

    fn mac(
        &self,
        direction: &str,
        challenge: &Challenge,
        payload: &[u8],
    ) -> io::Result<Hmac<Sha256>> {
        let mac =
            Hmac::<Sha256>::new_from_slice(&self.key).map_err(|_| protocol_error("no key"))?;
        Ok(mac
            .chain_update(self.purpose)
            .chain_update(direction)
            .chain_update(challenge)
            .chain_update(payload))
    }

    fn send(
        &self,
        to: &mut TcpStream,
        direction: &str,
        challenge: &Challenge,
        payload: &[u8],
    ) -> io::Result<()> {
        let tag: HmacTag = self
            .mac(direction, challenge, payload)?
            .finalize()
            .into_bytes()
            .into();
        let length = u32::try_from(payload.len()).map_err(|_| protocol_error("too long"))?;
        to.write_all(&[&length.to_be_bytes(), tag.as_slice(), payload].concat())
    }

    fn receive(
        &self,
        from: &mut TcpStream,
        direction: &str,
        challenge: &Challenge,
    ) -> io::Result<Vec<u8>> {
        let mut length = [0; 4];
        let mut tag = HmacTag::default();
        from.read_exact(&mut length)?;
        from.read_exact(&mut tag)?;
        let length = u32::from_be_bytes(length) as usize;
        if length > MAX_MESSAGE_SIZE {
            return Err(protocol_error("too long"));
        }

        let mut payload = Vec::new();
        from.take(length as u64).read_to_end(&mut payload)?;
        let mac = self.mac(direction, challenge, &payload)?;
        mac.verify_slice(&tag)
            .map_err(|_| protocol_error("a message has a wrong HMAC"))?;
        Ok(payload)
    }
}

/// Sends a request to the daemon at `address`, and returns its reply.
pub fn call<T: DeserializeOwned>(
    address: SocketAddr,
    secret: &ChannelKey,
    request: &impl Serialize,
    timeout: Duration,
) -> io::Result<T> {
    let mut stream = TcpStream::connect_timeout(&address, PEER_TIMEOUT)?;
    configure_stream(&stream, timeout)?;
    let mut challenge = Challenge::default();
    stream.read_exact(&mut challenge)?;

    secret.send(
        &mut stream,
        "ask",
        &challenge,
        &serde_json::to_vec(request)?,
    )?;
    Ok(serde_json::from_slice(&secret.receive(
        &mut stream,
        "answer",
        &challenge,
    )?)?)
}

/// Serves requests until the process exits, each in its own thread, because one may wait for
/// another.
pub fn serve<Q: DeserializeOwned, A: Serialize>(
    listener: TcpListener,
    secret: ChannelKey,
    answer: impl Fn(SocketAddr, Q) -> A + Send + Sync + 'static,
) {
    let secret = Arc::new(secret);
    let answer = Arc::new(answer);
    std::thread::spawn(move || {
        for stream in listener.incoming().filter_map(Result::ok) {
            let secret = Arc::clone(&secret);
            let answer = Arc::clone(&answer);
            std::thread::spawn(move || {
                // A peer that disconnects or lacks the key gets no reply; it will retry if it wants
                // one.
                let _ = serve_connection(stream, &secret, &*answer);
            });
        }
    });
}

fn serve_connection<Q: DeserializeOwned, A: Serialize>(
    mut stream: TcpStream,
    secret: &ChannelKey,
    answer: &impl Fn(SocketAddr, Q) -> A,
) -> io::Result<()> {
    configure_stream(&stream, PEER_TIMEOUT)?;
    let mut challenge = Challenge::default();
    getrandom::fill(&mut challenge).map_err(|_| protocol_error("no random numbers"))?;
    stream.write_all(&challenge)?;

    let request = serde_json::from_slice(&secret.receive(&mut stream, "ask", &challenge)?)?;
    let reply = answer(stream.peer_addr()?, request);
    secret.send(
        &mut stream,
        "answer",
        &challenge,
        &serde_json::to_vec(&reply)?,
    )
}

fn configure_stream(stream: &TcpStream, timeout: Duration) -> io::Result<()> {
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(PEER_TIMEOUT))
}

fn protocol_error(what: &str) -> io::Error {
    io::Error::other(what)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_peer_with_the_key_gets_a_reply() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        serve(
            listener,
            ChannelKey::new(vec![1; 128], "test"),
            |_, number: u32| number + 1,
        );
        let ask = |key: u8, purpose: &'static str| {
            call::<u32>(
                address,
                &ChannelKey::new(vec![key; 128], purpose),
                &41,
                PEER_TIMEOUT,
            )
        };
        assert_eq!(ask(1, "test").unwrap(), 42);
        assert!(ask(2, "test").is_err(), "another key");
        assert!(ask(1, "other").is_err(), "another purpose");
    }
}
