//! How QEMU opens an image.

use std::fmt;

#[derive(Clone, Copy)]
pub(super) struct DiskMode {
    cache: &'static str,
    aio: &'static str,
}

/// All that QEMU accepts, except for `cache=unsafe`, which promises nothing. Proxmox's default is first.
const MODES: [(&str, &str); 10] = [
    ("none", "io_uring"),
    ("writeback", "threads"),
    ("directsync", "native"),
    ("writethrough", "io_uring"),
    ("none", "native"),
    ("directsync", "io_uring"),
    ("writeback", "io_uring"),
    ("none", "threads"),
    ("writethrough", "threads"),
    ("directsync", "threads"),
];

impl DiskMode {
    pub fn any(turn: usize) -> Self {
        let (cache, aio) = MODES[turn % MODES.len()];
        Self { cache, aio }
    }

    /// Proxmox's default cache mode, half of the time with its default AIO.
    pub fn without_cache(turn: usize) -> Self {
        let aio = ["io_uring", "native", "io_uring", "threads"][turn % 4];
        Self { cache: "none", aio }
    }

    /// The guest of such a disk sends no flush, so each completed write must be durable.
    pub fn is_write_through(self) -> bool {
        matches!(self.cache, "directsync" | "writethrough")
    }

    pub fn is_direct(self) -> bool {
        matches!(self.cache, "none" | "directsync")
    }

    pub fn uses_threads(self) -> bool {
        self.aio == "threads"
    }

    /// The options of `qemu-nbd`.
    pub fn options(self) -> [&'static str; 4] {
        ["--cache", self.cache, "--aio", self.aio]
    }
}

impl fmt::Display for DiskMode {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "cache={},aio={}", self.cache, self.aio)
    }
}
