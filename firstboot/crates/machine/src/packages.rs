//! Names in the packages that the builder puts on an ISO, and that a node then relies on.

/// The original plan's name for `cias setup`. Called by this name, the program takes the site file
/// as its argument.
pub const SETUP_SCRIPT_NAME: &str = "dlll_cias-setup.sh";

/// The packages that a node needs of `MooseFS` 1.6.27.
pub const MOOSEFS_1_6_PACKAGES: &[&str] = &[
    "mfs-master",
    "mfs-metalogger",
    "mfs-chunkserver",
    "mfs-client",
    "mfs-cgi",
    "mfs-cgiserv",
];

/// The packages that a node needs of `MooseFS` 3.0.
pub const MOOSEFS_3_0_PACKAGES: &[&str] = &[
    "moosefs-master",
    "moosefs-metalogger",
    "moosefs-chunkserver",
    "moosefs-client",
    "moosefs-cgi",
    "moosefs-cgiserv",
];

/// The package of `MooseFS` 4, which comes with the builder.
pub const MOOSEFS_4_PACKAGES: &[&str] = &["cias-moosefs"];
