//! Makes one checked certificate, with its chain and its key, out of PEM blocks in any order.

use cias_host::clock;
use pem::{EncodeConfig, LineEnding, Pem};
use serde::{Deserialize, Serialize};
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::der::oid::ObjectIdentifier;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

use super::format_time;
use super::pem_files::parse_blocks;

const RSA_ALGORITHM: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.1.1");
const EC_ALGORITHM: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.10045.2.1");
const COMMON_NAME: ObjectIdentifier = ObjectIdentifier::new_unwrap("2.5.4.3");

/// The proxy's OpenSSL refuses shorter keys.
const MIN_RSA_BITS: usize = 2048;

const DAMAGED_KEY: &str = "the private key cannot be decoded: copy its file again";

/// A certificate with everything that the proxy needs to serve it. It has no `Debug`, so that the
/// key cannot end up in a log.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CertificateBundle {
    /// The certificate, its issuers in order, and then the private key.
    pub(super) pem: String,
    /// In lower case; there is at least one.
    pub(super) dns_names: Vec<String>,
    pub(super) issuer: String,
    /// Whether clients have to find the issuer's certificate by themselves.
    pub(super) lacks_chain: bool,
    /// In Unix time, as is `not_after`.
    pub(super) not_before: u64,
    pub(super) not_after: u64,
}

impl CertificateBundle {
    pub(super) fn from_pem(text: &str) -> Result<Self, String> {
        Self::assemble(&parse_blocks(text.as_bytes())?, clock::unix_now())
    }

    /// The error says what was found and what is wanted.
    pub(super) fn assemble(blocks: &[Pem], now: u64) -> Result<Self, String> {
        let certificates = decode_certificates(blocks)?;
        let key_block = only_private_key(blocks)?;
        let public_key = PublicKey::of_private_key(key_block)?;

        // A renewed certificate may have kept the key of its predecessor.
        let leaf = certificates
            .iter()
            .filter(|candidate| public_key.belongs_to(&candidate.decoded))
            .max_by_key(|candidate| candidate.not_after())
            .ok_or(
                "the private key belongs to none of the certificates: use the key that the \
                    certificate was requested with",
            )?;
        if leaf.not_after() < now {
            return Err(format!(
                "the certificate expired at {}: renew it",
                format_time(leaf.not_after())
            ));
        }

        let chain = chain_of(leaf, &certificates);
        let format = EncodeConfig::new().set_line_ending(LineEnding::LF);
        let ordered = chain.iter().map(|link| link.block).chain([key_block]);
        let fields = leaf.decoded.tbs_certificate();
        Ok(Self {
            pem: ordered
                .map(|block| pem::encode_config(block, format))
                .collect(),
            dns_names: dns_names(&leaf.decoded)?,
            issuer: fields.issuer().to_string(),
            lacks_chain: chain.len() == 1 && fields.issuer() != fields.subject(),
            not_before: fields.validity().not_before.to_unix_duration().as_secs(),
            not_after: leaf.not_after(),
        })
    }

    pub(super) fn is_expired(&self, now: u64) -> bool {
        self.not_after < now
    }

    /// When the last third of the lifetime begins, as Let's Encrypt recommends.
    pub(super) fn renewal_time(&self) -> u64 {
        self.not_after - self.not_after.saturating_sub(self.not_before) / 3
    }
}

struct CertificateBlock<'b> {
    block: &'b Pem,
    decoded: Certificate,
}

impl CertificateBlock<'_> {
    fn not_after(&self) -> u64 {
        let validity = self.decoded.tbs_certificate().validity();
        validity.not_after.to_unix_duration().as_secs()
    }
}

fn decode_certificates(blocks: &[Pem]) -> Result<Vec<CertificateBlock<'_>>, String> {
    let mut certificates = Vec::new();
    for block in blocks.iter().filter(|block| block.tag() == "CERTIFICATE") {
        let decoded = Certificate::from_der(block.contents()).map_err(|error| {
            format!("a certificate cannot be decoded ({error}): copy its file again")
        })?;
        certificates.push(CertificateBlock { block, decoded });
    }

    if certificates.is_empty() {
        return Err("there is no certificate: also name its file, such as fullchain.pem".into());
    }
    Ok(certificates)
}

fn only_private_key(blocks: &[Pem]) -> Result<&Pem, &'static str> {
    let mut keys = blocks
        .iter()
        .filter(|block| block.tag().ends_with("PRIVATE KEY"));
    let key = keys
        .next()
        .ok_or("there is no private key: also name its file, such as privkey.pem")?;

    if keys.any(|other| other != key) {
        return Err("there are several private keys: add one certificate at a time");
    }
    if key.tag() == "ENCRYPTED PRIVATE KEY" || key.headers().get("Proc-Type").is_some() {
        return Err(
            "the private key has a passphrase: remove the passphrase with \
                    `openssl pkey -in FILE -out NEW` on your workstation",
        );
    }
    Ok(key)
}

/// `leaf`, its issuer, that one's issuer and so on, as far as they are among `certificates`.
fn chain_of<'c>(
    leaf: &'c CertificateBlock<'c>,
    certificates: &'c [CertificateBlock<'c>],
) -> Vec<&'c CertificateBlock<'c>> {
    let mut chain = vec![leaf];
    let mut last = leaf.decoded.tbs_certificate();
    while last.issuer() != last.subject() {
        let issuer = certificates.iter().find(|candidate| {
            candidate.decoded.tbs_certificate().subject() == last.issuer()
                && chain.iter().all(|link| link.block != candidate.block)
        });
        let Some(issuer) = issuer else { break };

        chain.push(issuer);
        last = issuer.decoded.tbs_certificate();
    }
    chain
}

/// The alternative names, or else the common name, which is how the proxy picks a certificate.
fn dns_names(certificate: &Certificate) -> Result<Vec<String>, String> {
    let fields = certificate.tbs_certificate();
    let extension = fields.get_extension::<SubjectAltName>().map_err(|error| {
        format!("the certificate's names cannot be decoded ({error}): copy its file again")
    })?;

    let mut names = Vec::new();
    for name in extension.map_or_default(|(_, names)| names.0) {
        if let GeneralName::DnsName(name) = name {
            names.push(name.as_str().to_ascii_lowercase());
        }
    }
    if names.is_empty() {
        let attributes = fields.subject().iter();
        for attribute in attributes.filter(|attribute| attribute.oid == COMMON_NAME) {
            names.push(String::from_utf8_lossy(attribute.value.value()).to_ascii_lowercase());
        }
        names.retain(|name| !name.is_empty() && !name.contains(' '));
    }

    if names.is_empty() {
        return Err("the certificate has no DNS name: use the certificate of a web server".into());
    }
    Ok(names)
}

/// The public half that a private key's file contains.
enum PublicKey<'k> {
    Rsa {
        modulus: &'k [u8],
    },
    /// The point is optional in the file. Without it, only the proxy notices a wrong key.
    Ec {
        point: Option<&'k [u8]>,
    },
}

impl<'k> PublicKey<'k> {
    fn of_private_key(block: &'k Pem) -> Result<Self, String> {
        let (algorithm, der) = match block.tag() {
            "RSA PRIVATE KEY" => (Some(RSA_ALGORITHM), block.contents()),
            "EC PRIVATE KEY" => (Some(EC_ALGORITHM), block.contents()),
            "PRIVATE KEY" => {
                let key = pkcs8::PrivateKeyInfoRef::from_der(block.contents())
                    .map_err(|_| DAMAGED_KEY)?;
                (Some(key.algorithm.oid), key.private_key.as_bytes())
            }
            _ => (None, block.contents()),
        };

        if algorithm == Some(EC_ALGORITHM) {
            let key = sec1::EcPrivateKey::from_der(der).map_err(|_| DAMAGED_KEY)?;
            return Ok(Self::Ec {
                point: key.public_key,
            });
        }
        if algorithm != Some(RSA_ALGORITHM) {
            return Err(
                "the private key is neither RSA nor ECDSA: request a certificate with a key of \
                 one of these types"
                    .into(),
            );
        }

        let key = pkcs1::RsaPrivateKeyRef::from_der(der).map_err(|_| DAMAGED_KEY)?;
        let modulus = key.modulus.as_bytes();
        let bits = modulus.len() * 8;
        if bits < MIN_RSA_BITS {
            return Err(format!(
                "found an RSA key of {bits} bits, wanted at least {MIN_RSA_BITS}: request a certificate \
                 with a new key"
            ));
        }
        Ok(Self::Rsa { modulus })
    }

    fn belongs_to(&self, certificate: &Certificate) -> bool {
        let info = certificate.tbs_certificate().subject_public_key_info();
        let certified = info.subject_public_key.raw_bytes();
        match self {
            Self::Rsa { modulus } => pkcs1::RsaPublicKeyRef::from_der(certified)
                .is_ok_and(|key| key.modulus.as_bytes() == *modulus),
            Self::Ec { point: Some(point) } => *point == certified,
            Self::Ec { point: None } => {
                info.algorithm.oid == EC_ALGORITHM && dns_names(certificate).is_ok()
            }
        }
    }
}
