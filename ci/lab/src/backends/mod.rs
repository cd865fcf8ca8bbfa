//! What servers run on: QEMU, which emulates their hardware, or a container at the speed of the
//! host.

pub(crate) mod cgroup;
pub(crate) mod container;
pub(crate) mod fuse;
pub(crate) mod qemu;
pub(crate) mod wall_clock;
