//! Changing the settings and secrets of a running cluster.

mod api_tokens;
pub(crate) mod apply;
pub mod chunkserver_auth;
pub mod rotate;
pub(crate) mod ticket_key;
