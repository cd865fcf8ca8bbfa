//! Compatibility with the last release's files and command lines. See the fixtures' INDEX.

mod commands;
mod files;
