//! `cias-builder packages`, from the outside, with mirrors that the tests make and sign.

mod building;
mod fetching;
mod pve9;
mod resolving;
mod saved;
mod trust;
