//! Decides whether the given ISO is one that CIAS can work with.

pub(crate) mod damage;
pub mod family;
pub mod probes;
mod published_checksums;
pub mod secrets;
pub(crate) mod site_fit;
pub(crate) mod stock_iso;
