//! Tells why a Master has refused an identity.
//!
//! The frame has a sentence, but no code for its cause. So the texts here are part of the wire
//! format and must never change, and only this module looks for them.

/// The end of the refusal of a fixed address that another device holds.
pub const ADDRESS_IN_USE_REMEDY: &str =
    "give that device another address, and this server goes on by itself";

/// The end of the refusal of a retired identity, if the server may come back.
pub const REJOIN_INVITATION: &str =
    "this server restarts, sets its files aside and joins as a new node";

const VERSION_START: &str = "this server has Proxmox VE \"";
const VERSION_MIDDLE: &str = "\", wanted \"";
const VERSION_END: &str = "\" as the Master has: install it from the same image";

/// The refusal of a server's version of Proxmox VE.
pub fn version_refusal(server: &str, master: &str) -> String {
    let [server, master] = [server, master].map(str::escape_debug);
    format!("{VERSION_START}{server}{VERSION_MIDDLE}{master}{VERSION_END}")
}

/// The causes of a refusal on which a server acts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RefusalCause {
    /// Another device holds the server's fixed address, so the server keeps asking at short
    /// intervals.
    AddressInUse,
    /// The node was removed, and may join as a new one.
    MayRejoin,
    /// The server's version of Proxmox VE does not fit the Master's.
    OtherVersion {
        server: String,
        master: String,
    },
    Other,
}

impl RefusalCause {
    pub fn of(sentence: &str) -> Self {
        if sentence.ends_with(ADDRESS_IN_USE_REMEDY) {
            Self::AddressInUse
        } else if sentence.ends_with(REJOIN_INVITATION) {
            Self::MayRejoin
        } else if let Some(rest) = sentence.strip_prefix(VERSION_START)
            && let Some(versions) = rest.strip_suffix(VERSION_END)
            && let Some((server, master)) = versions.split_once(VERSION_MIDDLE)
        {
            Self::OtherVersion {
                server: server.to_owned(),
                master: master.to_owned(),
            }
        } else {
            Self::Other
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_released_sentences_keep_their_causes() {
        let version = "this server has Proxmox VE \"9.2.3\", wanted \"3.2-4\" as the Master has: \
                       install it from the same image";
        assert_eq!(version_refusal("9.2.3", "3.2-4"), version);

        let other_version = RefusalCause::OtherVersion {
            server: "9.2.3".into(),
            master: "3.2-4".into(),
        };
        for (sentence, cause) in [
            (version, other_version),
            (
                "removed: this server restarts, sets its files aside and joins as a new node",
                RefusalCause::MayRejoin,
            ),
            (
                "in use: give that device another address, and this server goes on by itself",
                RefusalCause::AddressInUse,
            ),
            ("all addresses are in use", RefusalCause::Other),
        ] {
            assert_eq!(RefusalCause::of(sentence), cause, "{sentence}");
        }
    }
}
