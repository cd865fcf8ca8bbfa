//! Random bytes for keys, nonces and identifiers.

use std::fs::File;
use std::io::Read;

use anyhow::{Context, Result, anyhow};
use rustix::rand::GetRandomFlags;

/// Returns `N` bytes from the kernel's generator. This never blocks.
pub fn bytes<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    if is_getrandom_ready() {
        getrandom::fill(&mut bytes).map_err(|error| anyhow!("getting random bytes: {error}"))?;
    } else {
        File::open("/dev/urandom")
            .and_then(|mut source| source.read_exact(&mut bytes))
            .context("reading /dev/urandom")?;
    }
    Ok(bytes)
}

/// Kernel 2.6.32 has no getrandom(2). There the `getrandom` crate would wait for `/dev/random`,
/// which can take minutes on an idle server and may be missing in a chroot. On newer kernels the
/// system call itself blocks early in the boot.
fn is_getrandom_ready() -> bool {
    rustix::rand::getrandom(&mut [0_u8; 1], GetRandomFlags::NONBLOCK).is_ok()
}

#[cfg(test)]
mod tests {
    #[test]
    fn two_draws_differ() {
        assert_ne!(super::bytes::<16>().unwrap(), super::bytes::<16>().unwrap());
    }
}
