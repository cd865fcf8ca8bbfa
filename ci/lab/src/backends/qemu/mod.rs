//! Servers in QEMU: their hardware, their consoles and their clocks.
pub mod cpu_limit;
pub mod guest;
pub mod hardware;
pub mod image_file;
pub mod qmp;
pub mod sibling;
pub mod slow_motion;
