//! Damaged chunks are repaired.
