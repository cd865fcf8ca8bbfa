//! Compatibility with the releases' files and command lines. See the fixtures' INDEX.

mod commands;
mod files;
mod recording;
