//! The gateway's admin page.
