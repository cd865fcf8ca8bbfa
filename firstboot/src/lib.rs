//! The program that the installer and every node run: `cias-firstboot`, also called `cias`. Its
//! subjects are the crates in `firstboot/crates`.
#![cfg_attr(
    test,
    allow(clippy::disallowed_methods, reason = "tests set up their own files")
)]

mod agent;
pub mod cli;
pub mod entry;
mod support;
