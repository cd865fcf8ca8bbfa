//! A stand-in for corosync's messages between the daemons: one request and one reply over TCP. Each has
//! an HMAC, keyed by the cluster's key, that also covers a challenge which the server chose for this
//! connection.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use hmac::{Hmac, Mac};
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::Sha256;

/// The TCP port on which pmxcfs listens for its peers.
pub const PORT: u16 = 5407;

/// More than the largest database, in base64.
const LARGEST: usize = 64 << 20;
/// A peer that sends nothing for this long counts as unreachable.
pub const PATIENCE: Duration = Duration::from_secs(3);

type Seal = [u8; 32];
type Challenge = [u8; 16];

/// The cluster's key, and the protocol it is used for, so that messages of one are invalid in another.
#[derive(Clone)]
pub struct Secret {
    key: Arc<Vec<u8>>,
    purpose: &'static str,
}

impl Secret {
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
        let mac = <Hmac<Sha256> as Mac>::new_from_slice(&self.key).map_err(|_| broken("no key"))?;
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
        let tag: Seal = self
            .mac(direction, challenge, payload)?
            .finalize()
            .into_bytes()
            .into();
        let length = u32::try_from(payload.len()).map_err(|_| broken("too long"))?;
        to.write_all(&[&length.to_be_bytes(), tag.as_slice(), payload].concat())
    }

    fn receive(
        &self,
        from: &mut TcpStream,
        direction: &str,
        challenge: &Challenge,
    ) -> io::Result<Vec<u8>> {
        let mut length = [0; 4];
        let mut tag = Seal::default();
        from.read_exact(&mut length)?;
        from.read_exact(&mut tag)?;
        let length = u32::from_be_bytes(length) as usize;
        if length > LARGEST {
            return Err(broken("too long"));
        }

        let mut payload = Vec::new();
        from.take(length as u64).read_to_end(&mut payload)?;
        let mac = self.mac(direction, challenge, &payload)?;
        mac.verify_slice(&tag)
            .map_err(|_| broken("a message has a wrong HMAC"))?;
        Ok(payload)
    }
}

/// Sends a request to the daemon at `address`, and returns its reply.
pub fn call<T: DeserializeOwned>(
    address: SocketAddr,
    secret: &Secret,
    request: &impl Serialize,
    timeout: Duration,
) -> io::Result<T> {
    let mut stream = TcpStream::connect_timeout(&address, PATIENCE)?;
    prepare(&stream, timeout)?;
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

/// Serves requests until the process exits, each in its own thread, because one may wait for another.
pub fn serve<Q: DeserializeOwned, A: Serialize>(
    listener: TcpListener,
    secret: Secret,
    answer: impl Fn(SocketAddr, Q) -> A + Send + Sync + 'static,
) {
    let secret = Arc::new(secret);
    let answer = Arc::new(answer);
    std::thread::spawn(move || {
        for stream in listener.incoming().filter_map(Result::ok) {
            let secret = Arc::clone(&secret);
            let answer = Arc::clone(&answer);
            std::thread::spawn(move || {
                // A peer that disconnects or lacks the key gets no reply; it will retry if it wants one.
                let _ = one(stream, &secret, &*answer);
            });
        }
    });
}

fn one<Q: DeserializeOwned, A: Serialize>(
    mut stream: TcpStream,
    secret: &Secret,
    answer: &impl Fn(SocketAddr, Q) -> A,
) -> io::Result<()> {
    prepare(&stream, PATIENCE)?;
    let mut challenge = Challenge::default();
    getrandom::fill(&mut challenge).map_err(|_| broken("no random numbers"))?;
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

fn prepare(stream: &TcpStream, timeout: Duration) -> io::Result<()> {
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(PATIENCE))
}

fn broken(what: &str) -> io::Error {
    io::Error::other(what)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_who_has_the_key_gets_an_answer() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        serve(
            listener,
            Secret::new(vec![1; 128], "test"),
            |_, number: u32| number + 1,
        );
        let ask = |key: u8, purpose: &'static str| {
            call::<u32>(
                address,
                &Secret::new(vec![key; 128], purpose),
                &41,
                PATIENCE,
            )
        };
        assert_eq!(ask(1, "test").unwrap(), 42);
        assert!(ask(2, "test").is_err(), "another key");
        assert!(ask(1, "other").is_err(), "another purpose");
    }
}
