//! The HTTP server and the page layout that all of CIAS shares.
//!
//! [`Server`] speaks HTTP/1.1 through hyper, on one thread. Its users write a plain function from
//! [`Request`] to [`Response`], which runs on a pool of threads and may block. [`Limits`] keeps
//! slow, greedy and oversized requests from holding up other clients.

mod activity;
mod body;
mod connection;
mod connection_table;
pub mod layout;
mod limits;
mod request;
mod response;
mod server;
mod stream;

pub use bytes::Bytes;
pub use hyper::{Method, StatusCode};

pub use limits::{Limits, Rejection};
pub use request::{Fields, Request, encode_fields};
pub use response::Response;
pub use server::{RunningServer, Server};
