//! The seccomp filter of `old-target` answers system calls as the target's kernel would.

use std::process::{Command, Output};

use crate::program;

/// The errno of a system call that the kernel does not have.
const ENOSYS: i32 = 38;

fn run_filtered(program: &str, args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_old-target"))
        .arg(program)
        .args(args)
        .output()
        .unwrap()
}

/// A Perl program that makes the system call with the given number and prints its errno.
const PERL_SYSCALL: &str = "$! = 0; syscall($ARGV[0], (0) x 5) == -1 or $! = 0; print $! + 0";

fn errno_of_syscall(number: u32, run: fn(&str, &[&str]) -> Output) -> i32 {
    let output = run("perl", &["-e", PERL_SYSCALL, &number.to_string()]);
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap().parse().unwrap()
}

fn run_unfiltered(program: &str, args: &[&str]) -> Output {
    Command::new(program).args(args).output().unwrap()
}

#[test]
fn calls_that_came_after_the_target_answer_enosys_and_older_ones_do_not() {
    // getpid, utimensat and perf_event_open, the last that 2.6.32 has.
    for number in [39, 280, 298] {
        assert_ne!(
            errno_of_syscall(number, run_filtered),
            ENOSYS,
            "call {number}"
        );
    }

    // recvmmsg, prlimit64, renameat2, getrandom, statx, openat2, and a number that no kernel has
    // yet.
    for number in [299, 302, 316, 318, 332, 437, 0x3FFF_FFFF] {
        assert_eq!(
            errno_of_syscall(number, run_filtered),
            ENOSYS,
            "call {number}"
        );
    }

    // This kernel has statx, so the refusals come from the filter.
    assert_ne!(errno_of_syscall(332, run_unfiltered), ENOSYS);
}

#[test]
fn calls_of_x32_are_refused() {
    // getpid, with the bit that marks x32.
    assert_eq!(errno_of_syscall(0x4000_0027, run_filtered), ENOSYS);
}

/// A 64-bit ELF program with one segment. The code calls the 32-bit getuid and exits with the
/// negated result: `mov eax, 199; int 0x80; neg eax; mov edi, eax; mov eax, 60; syscall`.
fn int_0x80_program() -> Vec<u8> {
    const BASE: u64 = 0x40_0000;
    const HEADERS: u64 = 64 + 56;
    let code = [
        0xB8, 199, 0, 0, 0, 0xCD, 0x80, 0xF7, 0xD8, 0x89, 0xC7, 0xB8, 60, 0, 0, 0, 0x0F, 0x05,
    ];
    let mut elf = b"\x7FELF\x02\x01\x01".to_vec();
    elf.resize(16, 0);
    // Type EXEC, machine x86-64, version 1; entry, program headers at 64, no section headers.
    elf.extend([2, 0, 62, 0, 1, 0, 0, 0]);
    for value in [BASE + HEADERS, 64, 0] {
        elf.extend(value.to_le_bytes());
    }

    // Flags; sizes of the header and of the one program header.
    elf.extend([0, 0, 0, 0, 64, 0, 56, 0, 1, 0, 0, 0, 0, 0, 0, 0]);
    // Type LOAD, readable and executable; offset, addresses, sizes, alignment.
    elf.extend([1, 0, 0, 0, 5, 0, 0, 0]);
    let size = HEADERS + code.len() as u64;
    for value in [0, BASE, BASE, size, size, 0x1000] {
        elf.extend(value.to_le_bytes());
    }
    elf.extend(code);
    elf
}

#[test]
fn calls_of_32_bit_programs_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let program = directory.path().join("int80");
    program::write(&program, int_0x80_program());
    let program = program.to_str().unwrap();

    let status = run_unfiltered(program, &[]).status;
    cias_host::needs!(
        status.code().is_some(),
        &format!("needs a kernel with 32-bit system calls ({status})")
    );

    assert_ne!(
        status.code(),
        Some(ENOSYS),
        "the call must exist without the filter"
    );
    assert_eq!(run_filtered(program, &[]).status.code(), Some(ENOSYS));
}

#[test]
fn children_inherit_the_filter_and_the_exit_code_is_passed_on() {
    let nested = format!("perl -e '{PERL_SYSCALL}' 332; exit 7");
    let output = run_filtered("sh", &["-c", &nested]);
    assert_eq!(
        (
            String::from_utf8(output.stdout).unwrap().as_str(),
            output.status.code()
        ),
        ("38", Some(7))
    );
}

#[test]
fn a_missing_program_is_named_in_the_error() {
    let output = run_filtered("/nowhere/at-all", &[]);
    assert_eq!(output.status.code(), Some(1));
    assert!(
        String::from_utf8(output.stderr)
            .unwrap()
            .starts_with("error: starting /nowhere/at-all: ")
    );

    let output = Command::new(env!("CARGO_BIN_EXE_old-target"))
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(2));
}
