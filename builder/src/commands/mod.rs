//! The commands of `cias-builder`, one module for each.

pub mod build;
pub mod check;
pub mod customize;
pub mod diff;
pub mod forecast;
pub mod gateway_image;
pub mod init;
pub mod inspect;
pub mod node_program;
pub mod packages;
pub mod pxe;
pub mod reset;
pub mod write;
