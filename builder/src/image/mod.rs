//! What an image of `cias-builder` contains beyond the stock ISO.

pub mod crc_table;
pub mod gateway_archive;
pub mod manifest;
pub mod plan;
pub mod site_files;
pub mod stock_view;
