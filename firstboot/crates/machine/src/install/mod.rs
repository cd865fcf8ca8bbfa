//! The installation of a server, from the install media to the first boot.

pub(crate) mod auto_installer;
mod esp;
mod installed_system;
mod kernel_cmdline;
pub mod netboot;
pub mod postinstall;
pub mod preinstall;
mod root_pool;
pub mod site_check;
mod storage_check;
pub mod survey;
mod system_volume;
pub mod unattended;
