//! Makes the new image from the stock one, and verifies it.

pub mod boot_check;
pub mod changes;
pub mod skeleton;
pub mod verify;
pub mod xorriso;
