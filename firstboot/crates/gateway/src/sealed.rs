//! Encrypts the parts of a message that hold private keys. The channel to the Master is only
//! signed, and guests share its Ethernet segment.

use anyhow::{Result, anyhow};
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use chacha20poly1305::aead::Aead;
use chacha20poly1305::{KeyInit, XChaCha20Poly1305, XNonce};
use cias_host::random;
use hmac::{Hmac, Mac};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::Sha256;

/// Part of the wire format: the cipher's key is derived from the channel's key and this text. The
/// input of each of the channel's tags starts with the byte 0 or 1, so no tag reveals that key.
const KEY_PURPOSE: &str = "cias gateway sealed 1";

/// A value as JSON, encrypted and authenticated with XChaCha20-Poly1305.
#[derive(Serialize, Deserialize)]
pub struct Sealed {
    nonce: [u8; 24],
    /// In base64.
    ciphertext: String,
}

impl Sealed {
    pub fn new(channel_key: &str, value: &impl Serialize) -> Result<Self> {
        let nonce = random::bytes()?;
        let ciphertext = cipher(channel_key)?
            .encrypt(&XNonce::from(nonce), &*serde_json::to_vec(value)?)
            .map_err(|_| anyhow!("the message is too long to encrypt"))?;
        Ok(Self {
            nonce,
            ciphertext: BASE64.encode(ciphertext),
        })
    }

    pub fn open<T: DeserializeOwned>(&self, channel_key: &str) -> Result<T> {
        let ciphertext = BASE64.decode(&self.ciphertext)?;
        let json = cipher(channel_key)?
            .decrypt(&XNonce::from(self.nonce), &*ciphertext)
            .map_err(|_| anyhow!("the message was encrypted with another key"))?;
        // The parser's message could quote a private key.
        serde_json::from_slice(&json)
            .map_err(|_| anyhow!("the message is from another version of cias-firstboot"))
    }
}

fn cipher(channel_key: &str) -> Result<XChaCha20Poly1305> {
    let derived = Hmac::<Sha256>::new_from_slice(channel_key.as_bytes())?
        .chain_update(KEY_PURPOSE)
        .finalize();
    Ok(XChaCha20Poly1305::new(&derived.into_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_key_opens_a_message_and_no_two_look_alike() {
        let [first, second] = [(); 2].map(|()| Sealed::new("key", &"secret").unwrap());
        assert_eq!(first.open::<String>("key").unwrap(), "secret");
        assert!(first.open::<String>("other").is_err());
        assert_ne!(first.ciphertext, second.ciphertext);
    }
}
