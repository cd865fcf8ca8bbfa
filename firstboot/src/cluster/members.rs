//! Only shims.

pub use cias_platform::cluster::conf::LOCAL_COPY as COPY; // shim
pub use cias_platform::cluster::liveness::is_writable;
pub use cias_platform::cluster::members::ClusterStatus; // shim
pub use cias_platform::cluster::members::MemberNode; // shim
pub use cias_platform::cluster::members::Members; // shim
pub use cias_platform::cluster::members::is_cluster_configured; // shim
pub use cias_platform::pmxcfs::CLUSTER_CONF as CONF; // shim
pub use cias_platform::pmxcfs::MEMBERS_FILE as FILE; // shim
pub use cias_platform::pmxcfs::claims_writable; // shim
pub use cias_platform::pmxcfs::is_mounted; // shim
pub use cias_platform::pmxcfs::require_mounted; // shim // shim
