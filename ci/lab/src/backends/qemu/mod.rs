//! Servers in QEMU: their hardware, their consoles and their clocks.
