//! Fixtures for the tests of this crate and of those above it.
#![allow(
    clippy::missing_panics_doc,
    clippy::unwrap_used,
    reason = "a fixture that fails ends its test"
)]

pub mod json_formats;

use cias_site::Site;
use cias_site::testing::example;

pub fn site(kind: &str, password: &str, more: &str) -> Site {
    let hash = format!(
        "gateway_password_hash = \"$6$salt${}\"\n[install]",
        password.repeat(86)
    );
    let section = "[gateway]\nproxmox_address = \"192.0.2.2\"\nnetmask = \"255.255.255.0\"\ngateway = \"192.0.2.1\"\n";
    cias_site::from_text(&format!(
        "{}{section}kind = \"{kind}\"\n{more}",
        example().replace("[install]", &hash)
    ))
    .unwrap()
}
