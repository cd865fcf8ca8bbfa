//! Copying, hashing, work directories, progress and output.

pub mod cache;
pub mod copy;
pub(crate) mod hasher;
pub mod output;
pub mod progress;
pub mod quote;
pub mod runner;
pub(crate) mod stdout_image;
pub(crate) mod workdir;
