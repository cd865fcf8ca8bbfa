//! Decides whether the given ISO is one that CIAS can work with.

pub mod damage;
pub mod family;
pub mod probes;
pub mod site_fit;
pub mod stock_iso;
