//! What `ci/demo` runs: a tour that ends by itself, and a cluster to play with.

mod cluster;
mod control;
mod relay;
mod tour;

pub use self::cluster::run_cluster;
pub use self::control::{DemoRequest, send_request};
pub use self::tour::run_tour;
