//! Certificates: adding them from a node, and ACME.
