//! What an image of `cias-builder` contains beyond the stock ISO.

pub(crate) mod crc_table;
pub(crate) mod gateway_archive;
pub mod manifest;
pub(crate) mod plan;
pub mod site_files;
pub(crate) mod stock_view;
pub(crate) mod template_images;
