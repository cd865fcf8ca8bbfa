//! The client's side of the mutual proof of the storage key, with which a connection to the shipped
//! `MooseFS` begins (docs/dev/storage.md, "The storage key").

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use anyhow::{Context, Result, bail};
use cias_host::random;
use hmac::{Hmac, KeyInit, Mac};
use md5::Md5;

use super::key_file::StorageKey;

// Each message is a header, its sender's nonce, and a tag.
const GREETING: &[u8; 8] = b"KEY1\0\0\0\x20";
const ANSWER: &[u8; 8] = b"KEY2\0\0\0\x20";
const CONFIRMATION: &[u8; 8] = b"KEY3\0\0\0\x20";

type Nonce = [u8; 16];

/// Proves `key` on a new connection, and checks that the server has it too. The stream's timeouts
/// bound the wait.
pub fn prove(stream: &mut TcpStream, key: StorageKey) -> Result<()> {
    // The first request follows the confirmation, and must not wait for that to be acknowledged.
    stream.set_nodelay(true)?;
    let endpoints = [stream.local_addr()?, stream.peer_addr()?];
    let own_nonce: Nonce = random::bytes()?;
    let tag = |header: &[u8], server_nonce: &[u8]| {
        hmac_of(key, header, endpoints, [&own_nonce, server_nonce])
    };
    let message = |header: &[u8], server_nonce: &[u8]| {
        let tag = tag(header, server_nonce)?.finalize().into_bytes();
        anyhow::Ok([header, &own_nonce, &tag].concat())
    };

    stream.write_all(&message(GREETING, &Nonce::default())?)?;

    let mut answer = [0; 40];
    stream
        .read_exact(&mut answer)
        .context("it did not answer the proof of the storage key: see its system log")?;
    let (server_nonce, server_tag) = answer[ANSWER.len()..].split_at(size_of::<Nonce>());
    // This comparison takes constant time.
    if tag(ANSWER, server_nonce)?.verify_slice(server_tag).is_err() {
        bail!("it has not proved the storage key: see whether another machine has its address");
    }

    Ok(stream.write_all(&message(CONFIRMATION, server_nonce)?)?)
}

/// The client's endpoint and nonce come first. MD5 is the only hash function that `MooseFS` has.
fn hmac_of(
    key: StorageKey,
    header: &[u8],
    endpoints: [SocketAddr; 2],
    nonces: [&[u8]; 2],
) -> Result<Hmac<Md5>> {
    let mut hmac = Hmac::<Md5>::new_from_slice(&key.0)?;
    hmac.update(header);
    for endpoint in endpoints {
        let SocketAddr::V4(endpoint) = endpoint else {
            bail!("MooseFS has no IPv6");
        };
        hmac.update(&endpoint.ip().octets());
        hmac.update(&endpoint.port().to_be_bytes());
    }
    hmac.update(&nonces.concat());
    Ok(hmac)
}

#[cfg(test)]
mod tests {
    use cias_host::hex;

    use super::*;

    #[test]
    fn the_tags_are_those_of_a_recorded_proof_between_mfssupervisor_and_mfsmaster() {
        let endpoints = ["127.0.0.2:40000", "127.0.0.1:9421"].map(|text| text.parse().unwrap());
        let [client, server] = [
            "2c010ddeb85530ff3bdb5bcff60bbba4",
            "3fb3f5a7c1fde4d84edd901a06592ab2",
        ]
        .map(|text| -> Nonce { hex::decode(text).unwrap() });

        for (header, server, wanted) in [
            (GREETING, [0; 16], "056f44892bd2029bcd9d01fdf0de1ba0"),
            (ANSWER, server, "abfa539927005c66b4b386dab5cf8729"),
            (CONFIRMATION, server, "91f797415a61d6d2caa848ba6409a02d"),
        ] {
            let hmac = hmac_of(StorageKey([7; 32]), header, endpoints, [&client, &server]);
            assert_eq!(hex::encode(hmac.unwrap().finalize().into_bytes()), wanted);
        }
    }
}
