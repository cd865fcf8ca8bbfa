//! Full, hung and failed disks damage nothing.
