//! No lease, tracked flow or ARP entry outlives its entry in `router.toml`.
