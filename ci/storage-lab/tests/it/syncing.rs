//! A chunkserver syncs before it acknowledges.
