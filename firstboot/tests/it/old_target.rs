//! `ci/cargo-tests` runs the node's tests under a filter that fails system calls newer than the
//! target's kernel with ENOSYS. The other tests would also pass without the filter; this one proves
//! it is on.

#[test]
fn this_program_is_static_and_its_children_are_under_the_filter() {
    cias_host::needs!(
        std::env::var_os("CIAS_TEST_SELECTION").is_some(),
        "needs the filter of ci/cargo-tests"
    );
    let maps = std::fs::read_to_string("/proc/self/maps").unwrap();
    assert!(
        !maps.contains("/ld-linux"),
        "a loader is at work, which the node's program has not:\n{maps}"
    );
    let output = std::process::Command::new("cat")
        .arg("/proc/self/status")
        .output()
        .unwrap();
    let status = String::from_utf8(output.stdout).unwrap();
    assert!(
        status.lines().any(|line| line == "Seccomp:\t2"),
        "no filter is in force:\n{status}"
    );
}
