//! The kinds of install media, and which of them an ISO fits on.

use std::fmt;

use serde::Serialize;

/// The capacity of an 80-minute CD.
const CD_BYTES: u64 = 737_280_000;
/// The capacity of a single-layer DVD.
const DVD_BYTES: u64 = 4_700_372_992;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) enum MediaKind {
    #[serde(rename = "CD")]
    Cd,
    #[serde(rename = "DVD")]
    Dvd,
    #[serde(rename = "USB stick")]
    UsbDrive,
}

impl MediaKind {
    /// The smallest kind that holds an ISO of this length.
    pub(crate) fn smallest_for(bytes: u64) -> Self {
        if bytes <= CD_BYTES {
            Self::Cd
        } else if bytes <= DVD_BYTES {
            Self::Dvd
        } else {
            Self::UsbDrive
        }
    }
}

impl fmt::Display for MediaKind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Cd => "CD",
            Self::Dvd => "DVD",
            Self::UsbDrive => "USB drive",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_names_the_smallest_media_that_hold_the_iso() {
        let kinds = [737_280_000, 737_280_001, 4_700_372_993].map(MediaKind::smallest_for);

        assert_eq!(
            serde_json::json!(kinds),
            serde_json::json!(["CD", "DVD", "USB stick"])
        );
    }
}
