//! The lab builds a stand-in of the vendor's image from Debian packages and installs servers from it in QEMU.

pub mod base;
pub mod cache;
pub mod ci;
pub mod guest;
pub mod machine;
pub mod nas;
pub mod nemesis;
pub mod net;
pub mod phases;
pub mod qmp;
pub mod rack;
pub mod scenario;
pub mod share;
pub mod sibling;
pub mod sink;
pub mod site;
pub mod slow_motion;
pub mod soak;
pub mod terminal;
pub mod volume;
pub mod wait;
