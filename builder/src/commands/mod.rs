//! The commands of `cias-builder`, one module for each.

pub(crate) mod apply;
pub mod build;
pub(crate) mod check;
pub mod customize;
pub(crate) mod diff;
pub(crate) mod forecast;
pub mod gateway_image;
pub mod init;
pub mod inspect;
pub(crate) mod node_program;
pub mod packages;
pub(crate) mod pxe;
pub mod reset;
mod site_urls;
pub(crate) mod trial;
pub(crate) mod watch;
pub mod write;
