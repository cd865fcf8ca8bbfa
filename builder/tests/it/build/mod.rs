//! `cias-builder build` and `inspect`, on small ISOs with the layout of Proxmox's.

mod checksums;
mod holes;
mod image;
mod inputs;
mod installer;
mod kernel_args;
pub mod leftovers;
mod reflink;
mod refusals;
mod repeat;
mod verdict;
mod verify;
