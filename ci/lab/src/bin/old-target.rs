//! `old-target PROGRAM [ARGS]` runs a program and its children as on the target's kernel: system
//! calls that are newer than 2.6.32 fail with ENOSYS. Cargo uses it as a test runner.

use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result};
use cias_host::outcome::{ErrorClass, report_and_exit_code};
use seccompiler::{apply_filter, sock_filter};

/// The first `x86_64` call that 2.6.32 lacks: recvmmsg (the kernel's
/// `arch/x86/entry/syscalls/syscall_64.tbl`).
const FIRST_NEW_SYSCALL: u32 = 299;

/// `AUDIT_ARCH_X86_64` of linux/audit.h.
const X86_64: u32 = 0xC000_003E;
/// Where the number and the architecture are in `struct seccomp_data` of linux/seccomp.h.
const SYSCALL_NUMBER_OFFSET: u32 = 0;
const ARCHITECTURE_OFFSET: u32 = 4;
/// `SECCOMP_RET_ALLOW`, and `SECCOMP_RET_ERRNO` with ENOSYS, which is 38.
const ALLOW: u32 = 0x7FFF_0000;
const NO_SUCH_CALL: u32 = 0x0005_0026;

/// Instructions of linux/filter.h: load a word, jump if equal, jump if greater or equal, return.
const LOAD: u16 = 0x20;
const IF_EQUAL: u16 = 0x15;
const IF_AT_LEAST: u16 = 0x35;
const RETURN: u16 = 0x06;

/// 32-bit calls have another architecture, and x32 calls have numbers above 2^30: both are refused
/// too.
const FILTER: [sock_filter; 6] = [
    instruction(LOAD, 0, 0, ARCHITECTURE_OFFSET),
    instruction(IF_EQUAL, 0, 3, X86_64),
    instruction(LOAD, 0, 0, SYSCALL_NUMBER_OFFSET),
    instruction(IF_AT_LEAST, 1, 0, FIRST_NEW_SYSCALL),
    instruction(RETURN, 0, 0, ALLOW),
    instruction(RETURN, 0, 0, NO_SUCH_CALL),
];

/// One instruction; `then` and `otherwise` are how many instructions are skipped.
const fn instruction(code: u16, then: u8, otherwise: u8, value: u32) -> sock_filter {
    sock_filter {
        code,
        jt: then,
        jf: otherwise,
        k: value,
    }
}

fn main() -> ExitCode {
    report_and_exit_code(run())
}

fn run() -> Result<()> {
    let mut arguments = std::env::args_os().skip(1);
    let program = arguments
        .next()
        .ok_or_else(|| ErrorClass::Usage.error("usage: old-target PROGRAM [ARGS]"))?;
    apply_filter(&FILTER).context("installing the filter of system calls")?;
    let error = Command::new(&program).args(arguments).exec();
    Err(error).with_context(|| format!("starting {}", program.display()))
}
