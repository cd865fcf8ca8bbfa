//! What the builder of the gateway VM's image and the Master that runs it must agree on.

/// The guest id of the gateway VM.
pub const GATEWAY_VM_ID: u32 = 100;

/// Marks a disk as one of `cias-builder gateway-image`, which has a gap for the Master's seed.
pub const SEED_LABEL: &[u8] = b"CIAS gateway, seed 1\n";

/// Where [`SEED_LABEL`] is on the disk, in bytes.
pub const SEED_LABEL_OFFSET: u64 = 1 << 20;
