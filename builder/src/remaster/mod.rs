//! Makes the new image from the stock one, and verifies it.

pub mod boot_check;
pub(crate) mod changes;
pub(crate) mod grub_boot;
pub(crate) mod grub_menu;
pub(crate) mod initrd_archive;
pub(crate) mod skeleton;
pub mod verify;
pub mod xorriso;
