//! All that CIAS knows of Proxmox VE 3.2 and Debian 7.
#![cfg_attr(test, allow(clippy::disallowed_methods, reason = "tests set up their own files"))]
