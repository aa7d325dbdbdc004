//! A WireGuard interface, in the kernel or in a process.
