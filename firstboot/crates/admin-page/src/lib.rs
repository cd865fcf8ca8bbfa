//! The gateway VM's admin page.
