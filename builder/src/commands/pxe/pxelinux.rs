//! Makes pxelinux restart the server soon after a crash, instead of after five minutes.
//!
//! `lpxelinux.0` 6.04 can crash in any download, whatever the web server does. Its `sem_up` counts
//! and wakes in two steps. If the wait of the network thread times out between them, that thread
//! is woken once too often, reads a stale message, and ends in "Boot failed".
//!
//! The delay is a DHCP option. It is embedded in the loader, as `pxelinux-options --after` does it,
//! because the network's DHCP server may not be ours.

use std::ops::Range;

use anyhow::{Result, ensure};

/// How long the message of a failure stays on the screen before the next attempt.
pub(crate) const RETRY_SECONDS: u8 = 5;

/// The option "reboot time" of RFC 5071, and the end of the options.
const OPTIONS: [u8; 7] = [211, 4, 0, 0, 0, RETRY_SECONDS, 255];

const MAGIC: [u8; 4] = 0x2983_c8ac_u32.to_le_bytes();
const MAGIC_FIELD: Range<usize> = 8..12;
/// Where the loader's header locates the options that override those of the DHCP server.
const OPTIONS_OFFSET_FIELD: Range<usize> = 28..32;
const OPTIONS_LENGTH_FIELD: Range<usize> = 32..36;

/// Embeds the delay in `loader`, which is the content of `lpxelinux.0`. An error leaves it as it is.
pub(crate) fn embed_restart_delay(loader: &mut Vec<u8>) -> Result<()> {
    ensure!(
        loader.get(MAGIC_FIELD) == Some(&MAGIC) && loader.len() >= OPTIONS_LENGTH_FIELD.end,
        "it lacks the header of pxelinux"
    );
    ensure!(
        loader[OPTIONS_LENGTH_FIELD] == [0; 4],
        "it has embedded options already"
    );

    let offset = u32::try_from(loader.len())?;
    let length = u32::try_from(OPTIONS.len())?;
    loader[OPTIONS_OFFSET_FIELD].copy_from_slice(&offset.to_le_bytes());
    loader[OPTIONS_LENGTH_FIELD].copy_from_slice(&length.to_le_bytes());
    loader.extend(OPTIONS);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_loader_or_one_with_options_is_left_as_it_is() {
        let mut with_options = vec![0; 64];
        with_options[MAGIC_FIELD].copy_from_slice(&MAGIC);
        embed_restart_delay(&mut with_options).unwrap();

        for original in [&with_options[..], &with_options[..35], &[0; 64], &[]] {
            let mut loader = original.to_vec();
            assert!(embed_restart_delay(&mut loader).is_err());
            assert_eq!(loader, original);
        }
    }
}
