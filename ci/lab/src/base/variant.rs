//! The images. A scenario that needs no services does not pay for them: its image is smaller,
//! installs and boots sooner.

/// What an image has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImageVariant {
    /// What a server needs to be installed, and to create or join a cluster.
    Plain,
    /// Also an NFS client, postfix, wget, Python, iptables and bonding, as Proxmox's base system
    /// has them. The site adds no package, and so gets the keepalived and the `MooseFS` that come
    /// with `cias-builder`.
    Services,
    /// Like `Services`, but the site adds Debian 12's keepalived and `MooseFS` 3.0, as sites of
    /// earlier releases did.
    OwnStorage,
    /// As plain, but only a CD drive starts it, and its kernel has drivers for USB.
    Media,
    /// Proxmox VE 9, with all that `Services` has. The module `pve9` makes it.
    Pve9,
}

impl ImageVariant {
    /// The package that depends on the kernel. The small one has no drivers for USB.
    pub(super) fn kernel(self) -> &'static str {
        match self {
            Self::Plain | Self::Services | Self::OwnStorage => "linux-image-cloud-amd64",
            Self::Media | Self::Pve9 => "linux-image-amd64",
        }
    }

    /// Whether the image also boots from a USB drive.
    pub(super) fn is_hybrid(self) -> bool {
        self != Self::Media
    }

    /// Packages of the node's base system beside those of every image.
    pub(super) fn packages(self) -> &'static [&'static str] {
        match self {
            Self::Plain | Self::Media | Self::Pve9 => &[],
            Self::Services | Self::OwnStorage => &[
                "nfs-common",
                "rpcbind",
                "postfix",
                "wget",
                "iptables",
                "python3",
                "ifenslave",
                "ethtool",
            ],
        }
    }

    /// Modules of the kernel beside those of every image, if they are not built in.
    pub(super) fn modules(self) -> &'static [&'static str] {
        match self {
            Self::Plain | Self::Media | Self::Pve9 => &[],
            Self::Services | Self::OwnStorage => &[
                "nfs",
                "nfsv3",
                "nfsv4",
                "nft_compat",
                "xt_recent",
                "xt_tcpudp",
                "ipt_REJECT",
                "softdog",
            ],
        }
    }

    /// The profile of `cias-builder packages` that the site asks for.
    pub(super) fn profile(self) -> Option<&'static str> {
        match self {
            Self::Plain | Self::Media | Self::Services | Self::Pve9 => None,
            Self::OwnStorage => Some("lab"),
        }
    }

    /// The other packages that the site adds: bond0 needs them, and the small base system lacks
    /// them.
    pub(super) fn added_packages(self) -> &'static [&'static str] {
        if self.has_services() {
            &[]
        } else {
            &["ifenslave", "ethtool"]
        }
    }

    /// Whether the nodes run keepalived and `MooseFS`.
    pub(super) fn has_services(self) -> bool {
        matches!(self, Self::Services | Self::OwnStorage | Self::Pve9)
    }

    /// Whether the node's base system sends mail.
    pub(super) fn has_postfix(self) -> bool {
        self.packages().contains(&"postfix")
    }

    /// The subdirectory for this variant's runs; empty for the image that most scenarios use.
    pub fn run_subdirectory(self) -> &'static str {
        match self {
            Self::Plain => "",
            Self::Services => "with-services",
            Self::OwnStorage => "with-own-storage",
            Self::Media => "for-media",
            Self::Pve9 => "pve9",
        }
    }
}
