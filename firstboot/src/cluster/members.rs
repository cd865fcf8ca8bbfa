//! Whether `/etc/pve` takes writes.

pub use cias_platform::cluster::conf::LOCAL_COPY as COPY; // shim
pub use cias_platform::cluster::members::Cluster; // shim
pub use cias_platform::cluster::members::Members; // shim
pub use cias_platform::cluster::members::Node; // shim
pub use cias_platform::cluster::members::has_cluster; // shim
pub use cias_platform::pmxcfs::CLUSTER_CONF as CONF; // shim
pub use cias_platform::pmxcfs::MEMBERS_FILE as FILE; // shim
pub use cias_platform::pmxcfs::claims_writable; // shim
pub use cias_platform::pmxcfs::is_mounted; // shim
pub use cias_platform::pmxcfs::needs_mounted; // shim

use super::liveness;
use crate::host::system::Sysroot;

/// Whether this node stands alone, or a recent probe has proven its quorum. A decision that cannot
/// be undone needs a new proof, by [`liveness::prove`].
pub fn is_writable(root: &Sysroot) -> bool {
    liveness::poll(root).is_ok()
}
