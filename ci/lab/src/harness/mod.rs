//! What several scenarios share: installed servers, saved clusters, and the checks on them.

pub mod unpack;
