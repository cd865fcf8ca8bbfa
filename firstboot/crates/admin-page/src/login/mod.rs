//! Decides who may use the page: accounts, the limit on login attempts, and sessions.

pub(crate) mod accounts;
pub(crate) mod rate_limit;
pub(crate) mod sessions;
