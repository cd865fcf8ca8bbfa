//! Servers in QEMU: their hardware, their consoles and their clocks.

pub(crate) mod guest;
pub(crate) mod hardware;
pub(crate) mod image_file;
pub(crate) mod modern_board;
pub(crate) mod slow_motion;
