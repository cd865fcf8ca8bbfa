//! The HTTP server, as clients on loopback see it.

#![allow(clippy::unwrap_used)]

mod client;
mod limits;
mod protocol;
