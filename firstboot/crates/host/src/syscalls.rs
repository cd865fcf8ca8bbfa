//! The system calls that no library wraps safely. This is the one module with `unsafe`.
#![expect(
    unsafe_code,
    reason = "no library wraps the watchdog's ioctls or tgkill"
)]

use std::ffi::c_int;
use std::fs::File;
use std::os::fd::AsRawFd;

use nix::errno::Errno;
use nix::libc;
use nix::sys::signal::Signal;
use nix::unistd::Pid;

mod ioctl {
    // `struct watchdog_info`: two numbers of four bytes, then the driver's name.
    nix::ioctl_read!(get_support, b'W', 0, [u8; 40]);
    nix::ioctl_readwrite!(set_timeout, b'W', 6, std::ffi::c_int);
    nix::ioctl_read!(get_pretimeout, b'W', 9, std::ffi::c_int);
}

/// Asks a watchdog `device` for this timeout, and returns the one that it accepted.
pub(super) fn set_watchdog_timeout(device: &File, mut seconds: c_int) -> nix::Result<c_int> {
    // SAFETY: the file is open, and the kernel reads and writes one int, which outlives the call.
    unsafe { ioctl::set_timeout(device.as_raw_fd(), &raw mut seconds) }?;
    Ok(seconds)
}

/// The pretimeout of a watchdog `device`, in seconds.
pub(super) fn watchdog_pretimeout(device: &File) -> nix::Result<c_int> {
    let mut seconds = 0;
    // SAFETY: the file is open, and the kernel writes one int, which outlives the call.
    unsafe { ioctl::get_pretimeout(device.as_raw_fd(), &raw mut seconds) }?;
    Ok(seconds)
}

/// The name that the driver gives a watchdog `device`.
pub(super) fn watchdog_identity(device: &File) -> nix::Result<String> {
    let mut info = [0; 40];
    // SAFETY: the file is open, and the kernel writes at most the 40 bytes that the request's
    // number names.
    unsafe { ioctl::get_support(device.as_raw_fd(), &raw mut info) }?;
    Ok(String::from_utf8_lossy(&info[8..]).into_owned())
}

/// Sends a signal to one `thread` of another `process`.
pub fn signal_thread(process: Pid, thread: Pid, signal: Signal) -> nix::Result<()> {
    // SAFETY: tgkill takes three numbers, and touches no memory of this process.
    let result = unsafe {
        libc::syscall(
            libc::SYS_tgkill,
            process.as_raw(),
            thread.as_raw(),
            signal as c_int,
        )
    };
    Errno::result(result)?;
    Ok(())
}
