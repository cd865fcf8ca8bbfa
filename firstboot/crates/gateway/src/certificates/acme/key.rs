//! ECDSA keys on the curve P-256, with which OpenSSL signs.

use std::path::Path;

use anyhow::{Context, Result};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use cias_host::files;
use cias_host::runner::{Command, Runner};
use x509_cert::der::Decode;
use x509_cert::der::asn1::UintRef;

/// The length of a coordinate, and of each half of a signature.
const NUMBER_BYTES: usize = 32;

const MAX_COMMON_NAME_BYTES: usize = 64;

pub(super) fn base64url(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

pub(super) struct KeyFile<'a> {
    runner: &'a dyn Runner,
    path: String,
    pub(super) pem: String,
}

impl<'a> KeyFile<'a> {
    /// Writes the key `pem` to `path`, or else a new key.
    pub(super) fn create(runner: &'a dyn Runner, path: &Path, pem: Option<&str>) -> Result<Self> {
        let mut key = Self {
            runner,
            path: path.display().to_string(),
            pem: String::new(),
        };
        key.pem = match pem {
            Some(pem) => pem.to_owned(),
            None => String::from_utf8(
                key.openssl(&["ecparam", "-genkey", "-noout", "-name", "prime256v1"], "")?,
            )?,
        };
        files::write(path, &key.pem, 0o600)?;
        Ok(key)
    }

    /// The public key, in the one spelling from which its thumbprint is computed (RFC 7638).
    pub(super) fn jwk(&self) -> Result<String> {
        let export = ["pkey", "-in", &self.path, "-pubout", "-outform", "DER"];
        let der = self.openssl(&export, "")?;
        let point = der
            .last_chunk::<{ 2 * NUMBER_BYTES }>()
            .context("the account's key is too short")?;
        let x = base64url(&point[..NUMBER_BYTES]);
        let y = base64url(&point[NUMBER_BYTES..]);
        Ok(format!(
            r#"{{"crv":"P-256","kty":"EC","x":"{x}","y":"{y}"}}"#
        ))
    }

    /// A signature of the kind ES256 (RFC 7518, 3.4).
    pub(super) fn sign(&self, text: &str) -> Result<Vec<u8>> {
        let der = self.openssl(&["dgst", "-sha256", "-sign", &self.path], text)?;
        fixed_width_signature(&der).context("the account's key is not on the curve P-256")
    }

    /// A certificate signing request, in DER.
    pub(super) fn signing_request(&self, dns_name: &str) -> Result<Vec<u8>> {
        let subject = if dns_name.len() <= MAX_COMMON_NAME_BYTES {
            format!("/CN={dns_name}")
        } else {
            "/".to_owned()
        };
        let names = format!("subjectAltName=DNS:{dns_name}");
        self.openssl(
            &[
                "req", "-new", "-key", &self.path, "-subj", &subject, "-addext", &names,
                "-outform", "DER",
            ],
            "",
        )
    }

    /// The result goes through a file, because it is binary or secret.
    fn openssl(&self, args: &[&str], input: &str) -> Result<Vec<u8>> {
        let result = format!("{}.out", self.path);
        let command = Command::new("openssl").args(args.iter().copied());
        self.runner
            .run(&command.args(["-out", &result]).stdin(input))?;
        files::read(Path::new(&result))
    }
}

fn fixed_width_signature(der: &[u8]) -> Option<Vec<u8>> {
    let mut signature = Vec::new();
    let numbers: [UintRef; 2] = Vec::from_der(der).ok()?.try_into().ok()?;
    for number in numbers {
        let padding = NUMBER_BYTES.checked_sub(number.as_bytes().len())?;
        signature.resize(signature.len() + padding, 0);
        signature.extend(number.as_bytes());
    }
    Some(signature)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_numbers_of_a_signature_lose_their_sign_and_keep_their_leading_zeros() {
        let der = [&[0x30, 68, 2, 33, 0][..], &[0xff; 32], &[2, 31], &[1; 31]].concat();
        let wanted = [&[0xff; 32][..], &[0], &[1; 31]].concat();
        assert_eq!(fixed_width_signature(&der), Some(wanted));
    }
}
