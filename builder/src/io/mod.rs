//! Copying, hashing, work directories, progress, output, and the tools of the workstation.

pub mod cache;
pub mod copy;
pub(crate) mod hasher;
pub mod host_tools;
pub mod output;
pub mod progress;
pub mod quote;
pub mod runner;
pub(crate) mod stdout_image;
pub(crate) mod workdir;
