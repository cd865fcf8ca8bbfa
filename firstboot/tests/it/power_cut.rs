//! Cuts the power at every point of a first boot; the next boot must end in the same files.

use std::os::unix::process::ExitStatusExt;

use cias_host::testing::sweep;

use crate::support::by_hand::by_hand;
use crate::support::node::{Node, PINNED_FOUNDER};
use crate::support::pve9;

const KILLED: i32 = 9;

/// A founder on which the optional steps have work to do, too.
fn fresh_founder() -> Node {
    let site = format!("{PINNED_FOUNDER}[network]\nntp = ['192.0.2.1']\n");
    let node = Node::new("fresh-node", &site);
    node.put("etc/init.d/ntp", "");
    node.put("etc/ntp.conf", "server 0.debian.pool.ntp.org iburst\n");
    node
}

#[test]
fn a_first_boot_resumes_after_a_power_cut_at_any_point() {
    assert_first_boot_resumes(fresh_founder);
}

#[test]
fn a_first_boot_of_proxmox_ve_9_resumes_after_a_power_cut_at_any_point() {
    assert_first_boot_resumes(|| {
        pve9::fresh_node(&format!("{PINNED_FOUNDER}[network]\nntp = ['192.0.2.1']\n"))
    });
}

fn assert_first_boot_resumes(fresh_founder: fn() -> Node) {
    let uninterrupted = fresh_founder();
    let list = uninterrupted.path("calls");
    let output = uninterrupted.cias(&["run"], &[("CIAS_FAILPOINT_LIST", list.to_str().unwrap())]);
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );

    let points = uninterrupted
        .read("calls")
        .lines()
        .filter(|line| line.ends_with("before") || line.ends_with("after"))
        .count();
    assert!(points > 60, "only {points} points were reached");

    // The stand-ins log to the same file, so each command must appear between its two failpoints.
    let calls = uninterrupted.read("calls");
    let lines: Vec<&str> = calls.lines().collect();
    let mut commands = 0;
    for (at, line) in lines
        .iter()
        .enumerate()
        .filter(|(_, line)| !line.ends_with("before") && !line.ends_with("after"))
    {
        let program = line.split(' ').next().unwrap();
        let around = (lines[at - 1].to_owned(), lines[at + 1].to_owned());
        assert_eq!(
            around,
            (
                format!("command {program} before"),
                format!("command {program} after")
            ),
            "{line}"
        );
        commands += 1;
    }
    assert!(commands > 3, "only {commands} commands were run");

    for point in sweep(1..=points) {
        let node = fresh_founder();
        let cut = node.cias(&["run"], &[("CIAS_FAILPOINT", &format!("#{point}"))]);
        assert_eq!(
            cut.status.signal(),
            Some(KILLED),
            "the power did not go at point {point}"
        );

        node.assert_exit(0, &["run"]);
        assert_eq!(
            node.snapshot(),
            uninterrupted.snapshot(),
            "after the power went at point {point}"
        );
    }
}

#[test]
fn a_manual_setup_resumes_after_a_power_cut_at_any_point() {
    assert_setup_resumes(by_hand);
}

#[test]
fn a_manual_setup_of_proxmox_ve_9_resumes_after_a_power_cut_at_any_point() {
    assert_setup_resumes(pve9::by_hand);
}

/// If the power goes before `setup` is in the journal, the administrator runs it again; after that
/// the next boot resumes it.
fn assert_setup_resumes(by_hand: fn(&str) -> Node) {
    let setup = ["setup", "--yes"];
    let uninterrupted = by_hand(PINNED_FOUNDER);
    let list = uninterrupted.path("points");
    let output = uninterrupted.cias(&setup, &[("CIAS_FAILPOINT_LIST", list.to_str().unwrap())]);
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );

    // `setup` runs the stages in children, which count their failpoints from 1 again.
    let points = uninterrupted.read("points").lines().count();
    std::fs::remove_file(list).unwrap();
    let mut cuts_after_beginning = Vec::new();
    for point in sweep(1..=points) {
        let node = by_hand(PINNED_FOUNDER);
        let cut = node.cias(&setup, &[("CIAS_FAILPOINT", &format!("#{point}"))]);
        if cut.status.signal() != Some(KILLED) {
            break;
        }
        let begun = node.read("var/lib/cias/journal.json").contains("\"setup\"");
        if begun {
            cuts_after_beginning.push(point);
        } else {
            node.assert_exit(0, &setup);
        }
        node.assert_exit(0, &["run"]);
        assert_eq!(
            node.snapshot(),
            uninterrupted.snapshot(),
            "after the power went at point {point}"
        );
    }
    assert!(
        matches!(cuts_after_beginning[..], [earliest, .., latest] if latest - earliest >= 60),
        "after the beginning, the power went only at {cuts_after_beginning:?}"
    );
}
