//! A confirmed change of the metadata survives.
