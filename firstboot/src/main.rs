//! The static binary of a node, `cias-firstboot` and `cias`.

use cias_firstboot::entry::main;
