//! The system calls that no library wraps safely. This is the one module with `unsafe`.
#![expect(
    unsafe_code,
    reason = "no library wraps the ioctls of the watchdog and of ext4, tgkill or the options of packet sockets"
)]

use std::ffi::c_int;
use std::fs::File;
use std::os::fd::{AsRawFd, BorrowedFd};

use nix::errno::Errno;
use nix::libc;
use nix::sys::signal::Signal;
use nix::unistd::Pid;

mod ioctl {
    // `struct watchdog_info`: two numbers of four bytes, then the driver's name.
    nix::ioctl_read!(get_support, b'W', 0, [u8; 40]);
    nix::ioctl_readwrite!(set_timeout, b'W', 6, std::ffi::c_int);
    nix::ioctl_read!(get_pretimeout, b'W', 9, std::ffi::c_int);
    nix::ioctl_none!(allocate_delayed_blocks, b'f', 12);
}

/// `EXT4_IOC_ALLOC_DA_BLKS`, which changes nothing in a `file` that has just been synced.
pub(super) fn allocate_delayed_blocks(file: &File) -> nix::Result<()> {
    // SAFETY: the file is open, and the request has no argument.
    unsafe { ioctl::allocate_delayed_blocks(file.as_raw_fd()) }?;
    Ok(())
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

/// Has a packet `socket` receive the frames that pass `filter`, whoever they are addressed to, and
/// report their VLAN tags. The interface is promiscuous until the socket is closed.
pub(super) fn tap_interface(
    socket: BorrowedFd,
    interface_index: u32,
    filter: &mut [libc::sock_filter],
) -> nix::Result<()> {
    let program = libc::sock_fprog {
        len: filter.len().try_into().map_err(|_| Errno::EINVAL)?,
        filter: filter.as_mut_ptr(),
    };
    let membership = libc::packet_mreq {
        mr_ifindex: interface_index.cast_signed(),
        mr_type: libc::PACKET_MR_PROMISC
            .try_into()
            .map_err(|_| Errno::EINVAL)?,
        mr_alen: 0,
        mr_address: [0; 8],
    };
    set_socket_option(socket, libc::SOL_SOCKET, libc::SO_ATTACH_FILTER, &program)?;
    set_socket_option(socket, libc::SOL_PACKET, libc::PACKET_AUXDATA, &1_i32)?;
    set_socket_option(
        socket,
        libc::SOL_PACKET,
        libc::PACKET_ADD_MEMBERSHIP,
        &membership,
    )
}

fn set_socket_option<T>(
    socket: BorrowedFd,
    level: c_int,
    name: c_int,
    value: &T,
) -> nix::Result<()> {
    let size = size_of::<T>().try_into().map_err(|_| Errno::EINVAL)?;
    let value = std::ptr::from_ref(value).cast();
    // SAFETY: the socket is open, and the kernel only reads `size` bytes and what they point to,
    // all of which outlives the call.
    let result = unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, value, size) };
    Errno::result(result)?;
    Ok(())
}
