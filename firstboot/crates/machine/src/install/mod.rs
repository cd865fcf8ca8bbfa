//! The installation of a server, from the install media to the first boot.

mod kernel_cmdline;
pub mod netboot;
pub mod postinstall;
pub mod preinstall;
pub mod survey;
pub mod unattended;
