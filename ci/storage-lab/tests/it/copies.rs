//! Copies of a chunk stay equal.
