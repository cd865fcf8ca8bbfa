//! The status page of a cluster: its data, HTML, JSON and metrics.
//!
//! A collector that runs as root publishes [`readings`] in `/run`. The unprivileged [`server`] adds
//! the other nodes' reports, and makes a [`snapshot`] of them when somebody asks for it.

mod access;
pub mod announcement;
mod assemble;
pub mod client;
pub mod format;
mod html;
mod metrics;
mod peers;
pub mod problem;
pub mod promises;
pub mod readings;
mod routes;
pub mod server;
pub mod snapshot;
pub mod terminal;
#[cfg(test)]
mod testing;
pub mod timeline;
pub mod token;
mod verdict;
