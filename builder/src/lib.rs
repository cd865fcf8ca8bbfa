//! Remasters the stock ISO of Proxmox VE 3.2 or 9 so that servers install themselves.
//!
//! The modules are listed from top to bottom, and each uses only those below it.

pub mod cli; // Parsing and dispatch.

pub mod commands; // One module for each command.

pub mod source; // Whether the given ISO is usable.

pub mod remaster; // Makes the new image, and verifies it.

pub mod payload; // The packages that are added.

pub mod image; // What one of our images contains.

pub mod formats; // ISO 9660, squashfs, deb, boot menus, MBR, cpio and VMA.

pub mod qemu; // QEMU's command line, process and monitor.

pub mod io; // Copying, hashing, progress and output.
