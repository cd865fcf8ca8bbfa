//! Only shims.

pub use cias_platform::cluster::conf::LOCAL_COPY as COPY; // shim
pub use cias_platform::cluster::liveness::is_writable;
pub use cias_platform::cluster::members::Cluster; // shim
pub use cias_platform::cluster::members::Members; // shim
pub use cias_platform::cluster::members::Node; // shim
pub use cias_platform::cluster::members::has_cluster; // shim
pub use cias_platform::pmxcfs::CLUSTER_CONF as CONF; // shim
pub use cias_platform::pmxcfs::MEMBERS_FILE as FILE; // shim
pub use cias_platform::pmxcfs::claims_writable; // shim
pub use cias_platform::pmxcfs::is_mounted; // shim
pub use cias_platform::pmxcfs::needs_mounted; // shim // shim
