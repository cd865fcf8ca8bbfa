//! An example site for the tests of all crates.
#![allow(
    clippy::unwrap_used,
    clippy::missing_panics_doc,
    reason = "a test must stop if its site is wrong"
)]

use crate::{Site, from_text};

/// A site file as `cias-builder init` writes it, in short.
pub fn example() -> String {
    let encode = |parts: &[&[u8]]| {
        base64::Engine::encode(&base64::engine::general_purpose::STANDARD, parts.concat())
    };
    // Not a real key, but it passes the checks: the curve's identifier, and the same point in both
    // halves.
    let key = encode(&[
        b"\0\0\0\x13ecdsa-sha2-nistp256\0\0\0\x08nistp256\0\0\0A\x04",
        &[7; 64],
    ]);
    let body = encode(&[b"\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07\x04", &[7; 64]]);
    let pem =
        format!("\"\"\"-----BEGIN EC PRIVATE KEY-----\n{body}\n-----END EC PRIVATE KEY-----\"\"\"");
    format!(
        "schema = 1\n[site]\ndomain = \"example.com\"\nmail = \"admin@example.com\"\nroot_password_hash = \"$6$salt${}\"\n\
             [site.secrets]\nkey = \"{}\"\njoin_key = {pem}\njoin_key_public = \"ecdsa-sha2-nistp256 {key}\"\n\
             enrol_host_key = {pem}\nenrol_host_key_public = \"ecdsa-sha2-nistp256 {key}\"\nvrrp_password = \"abcd1234\"\n\
             [install]\naccept_eula = true\n",
        "a".repeat(86),
        "5a".repeat(32)
    )
}

pub fn example_site() -> Site {
    example_with("")
}

/// The example site with `more` appended to its file.
pub fn example_with(more: &str) -> Site {
    from_text(&(example() + more)).unwrap()
}
