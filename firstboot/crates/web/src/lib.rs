//! The HTTP server and the page layout that all of CIAS shares.
