//! Copying, hashing, work directories, progress and output.

pub mod cache;
pub mod copy;
pub mod hasher;
pub mod output;
pub mod progress;
pub mod quote;
pub mod runner;
pub mod stdout_image;
pub mod workdir;
