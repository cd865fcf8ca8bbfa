//! Chunks are damaged on the data disks of two nodes, and `cias repair` makes the best of the rest.
//! The scrub finds copies that differ.

use anyhow::{Result, ensure};
use storage_lab::Pace;

use super::interrupted::run_with_kills;
use crate::node_shell::{define_guest_command, set_copies_command};
use crate::rack::{DiskWriters, Rack};

const IMAGES: &str = "/mnt/mfs/a/images/101";

/// Each is a file of one chunk, named after what happens to it.
const FILES: &str = "decayed torn outdated lost";

/// The disk of a running guest, which appends to its only chunk.
const GUEST_DISK: &str = "/mnt/mfs/a/images/102/disk.raw";

/// Begins the next pass, which is due a day after the last.
const SCRUB_AGAIN: &str = "cias watch scrub --later 1500";

/// Takes a chunk's name and a chunkserver's address. The three messages begin a write, carry the
/// byte with its checksum, and end the write. They follow the proof, unless `MooseFS` is too old for one.
const WRITE_ONE_BYTE: &str = r#"perl -MIO::Socket::INET -e '
    my $chunk = pack "H*", join "", $ARGV[0] =~ /(\w+)_(\w+)/;
    my $server = IO::Socket::INET->new("$ARGV[1]:9422") or die;
    open STDIN, "<&", $server or die;
    `mfssupervisor -K /etc/mfs/storage.key` eq "ok\n" or die if -e "/etc/mfs/storage.key";
    sub message { print $server pack "N N/a", @_ }
    sub reply {
        my $length;
        do { read $server, $_, 8 or die } until $length = unpack "x4 N";
        read $server, $_, $length;
        my $status = unpack "x12 C";
        die "the write to @ARGV got the status $status" if $status;
    }
    message 210, $chunk; reply;
    message 212, pack "a8 N n n N N a", $chunk, 1, 0, 0, 1, 0xB7B2364B, "X"; reply;
    message 213, $chunk'"#;

/// A command that writes the first byte of `file` to this node's copy alone, like a client that loses
/// its power. It fails unless the copies differ afterwards.
pub(super) fn write_to_own_copy(file: &str) -> String {
    format!(
        "{WRITE_ONE_BYTE} $(mfsfileinfo {file} | grep -oE '[0-9A-F]{{16}}_[0-9A-F]{{8}}') $(hostname) \
         && mfsfileinfo -c {file} | grep 'different checksums'"
    )
}

/// Defines `poke FILE OFFSET`, which changes one byte, and sets a variable for each of [`FILES`] to
/// the path of this node's copy.
fn with_copies(line: &str) -> String {
    format!(
        "set -e; cd {IMAGES}; poke() {{ printf X | dd of=$1 bs=1 seek=$2 conv=notrunc; }}; for file in {FILES}; do \
         eval $file=$(echo /data/*/??/chunk_$(mfsfileinfo $file | grep -oE '[0-9A-F]{{16}}_')*); done; {line}"
    )
}

/// Reads `file` on the second node, which has never cached it, and compares it with `wanted`.
fn assert_content(rack: &Rack, file: &str, wanted: &str) -> Result<()> {
    rack.servers[1].run(&format!("cmp {IMAGES}/{file} {wanted}"))?;
    Ok(())
}

fn repair(rack: &Rack, arguments: &str, code: i32, parts: &[&str]) -> Result<()> {
    let line = format!("cd {IMAGES} && cias repair {arguments}");
    let output = rack.servers[1].run_expecting(&line, code, parts)?;
    rack.note(&format!("cias repair {arguments}\n{output}"));
    Ok(())
}

pub(super) fn run(rack: &mut Rack) -> Result<()> {
    // The scrub skips a chunk that gets a new version while it is compared.
    rack.use_exact_timers()?;
    create_files(rack)?;
    damage_copies(rack)?;
    report_damage(rack)?;
    repair_without_loss(rack)?;
    accept_losses(rack)?;
    scrub_under_writers(rack)?;
    scrub_stale_copy(rack)?;
    overwrite_stale_copy(rack)?;
    drop_stale_copy(rack)?;
    empty_trash(rack)
}

pub(super) fn with_kills(rack: &mut Rack) -> Result<()> {
    create_files(rack)?;
    damage_copies(rack)?;
    // A kill may leave a chunkserver stopped until the agent's next check. After several kills in
    // a row, that comes only after up to ten minutes.
    let command = format!("cias repair {IMAGES}/decayed");
    let line = format!(
        "sh -c 'for try in $(seq 600); do CIAS_FAILPOINT_EVERY= {command} --dry-run 2>&1 \
         | grep -q \"may be with the chunkserver\" || break; sleep 1; done; {command} --yes'"
    );
    run_with_kills(rack, 1, &line)?;
    assert_content(rack, "decayed", "/root/data")
}

fn create_files(rack: &Rack) -> Result<()> {
    rack.wait_on_each("seq 99999 | head -c 300000 >/root/data")?;
    let two_copies = set_copies_command(2, IMAGES);
    rack.wait_on(0, &format!(
        "mkdir -p {IMAGES} && {two_copies} && cd {IMAGES} && for file in {FILES}; do \
         dd if=/root/data of=$file bs=1M conv=fsync && mfsfileinfo $file | grep 'copy 2' || exit; done"
    ))?;
    rack.wait_on(0, "printf 'name: mail\\nide0: a_mfs:101/decayed,cache=unsafe\\n' >/etc/pve/local/qemu-server/101.conf")?;
    let define_guest = define_guest_command(102, "a_mfs", "-journal /root/guest-102");
    let two_copies = set_copies_command(2, GUEST_DISK);
    rack.wait_on(0, &format!(
        "{define_guest} && {two_copies} && dd if=/root/data of={GUEST_DISK} bs=1M conv=fsync && \
         mfsfileinfo {GUEST_DISK} | grep 'copy 2' && sed -i /onboot/d /etc/pve/local/qemu-server/102.conf"
    ))?;
    repair(rack, "", 0, &["no chunk lacks a valid copy"])?;
    repair(rack, "/etc", 3, &["not below /mnt/mfs"])
}

/// The data of a copy begins at byte 8192.
fn damage_copies(rack: &Rack) -> Result<()> {
    // A wrong header makes a copy invalid as soon as it is opened, so that no reader has to hang.
    let on_both = ": >/run/cias/services-ended; mfschunkserver stop; rm -f /data/*/.chunkdb $lost; \
                   poke $decayed 0; poke $torn 0; poke $torn 78192";
    let first = "poke $decayed 9000; mv $outdated ${outdated%_*}_00000063.mfs";
    let second = "poke $decayed 150000; rm $outdated";
    for (server, own) in rack.servers.iter().zip([first, second]) {
        server.run(&with_copies(&format!("{on_both}; {own}")))?;
    }

    // So far the chunks may only be away.
    rack.wait_on(
        1,
        "cias doctor --patient | grep 'decayed of VM 101 (mail) waits for 1 of its chunks'",
    )?;
    repair(
        rack,
        "--dry-run",
        0,
        &["a good copy may be with the chunkserver"],
    )?;

    rack.wait_on_each("cias run")?;
    rack.wait_on(0, &format!("mfsfileinfo {GUEST_DISK} | grep 'copy 2'"))?;
    rack.wait_on(0, &format!("cd {IMAGES}; mfsfileinfo -c decayed torn; [ $(mfscheckfile decayed torn | grep -c 'no copies') = 2 ]"))
}

fn report_damage(rack: &Rack) -> Result<()> {
    let finding = "decayed of VM 101 (mail) is damaged";
    let parts = [
        finding,
        "cias repair /mnt/mfs/a/images/101/lost",
        "note: VM 101 (mail) has cache=unsafe",
    ];
    rack.retry(|| rack.servers[1].run_expecting("cias doctor --patient", 1, &parts))?;

    let master = &rack.servers[rack.wait_for_holder_of_vip()?];
    master.run("cias watch health")?;
    rack.wait_for_mail(&[finding])?;
    let again = master.run("cias watch health")?;
    ensure!(
        !again.contains(finding),
        "the watcher took the damage for new"
    );

    // The repair needs this copy, which the watcher must have kept.
    rack.servers[0].run(&with_copies("rm $decayed"))?;
    Ok(())
}

fn repair_without_loss(rack: &Rack) -> Result<()> {
    let plan = [
        "decayed of VM 101 (mail) gets 1 of its chunks back",
        "torn: bytes 65536-131071 match no checksum",
        "outdated: bytes 0-299999 come from another version",
        "lost: bytes 0-299999 are lost",
    ];
    repair(rack, "--dry-run --json", 0, &plan)?;
    repair(rack, "</dev/null", 5, &["instead of repair"])?;

    rack.servers[1].run(&format!(
        "(cmp {IMAGES}/decayed /root/data && : >/root/was-read) >/dev/null 2>&1 &"
    ))?;
    repair(rack, "--yes", 1, &plan)?;
    rack.wait_on(1, "test -e /root/was-read")
}

fn accept_losses(rack: &Rack) -> Result<()> {
    // Release 0.2.0 advised this, which makes the whole chunk read as zeros.
    rack.servers[0].run(&format!("mfsfilerepair {IMAGES}/torn"))?;
    repair(
        rack,
        ". --yes --accept wrong-checksum,other-version",
        1,
        &["--accept zeros`"],
    )?;
    rack.servers[1].run(&with_copies(
        "cp /root/data /root/torn; poke /root/torn 70000; head -c 300000 /dev/zero >/root/zeros",
    ))?;
    assert_content(rack, "torn", "/root/torn")?;
    assert_content(rack, "outdated", "/root/data")?;

    repair(rack, "lost --yes --accept zeros", 0, &["accepted: "])?;
    assert_content(rack, "lost", "/root/zeros")?;
    rack.servers[1].run(&format!(
        "dd if=/root/data of={IMAGES}/lost bs=1M conv=notrunc,fsync"
    ))?;
    rack.servers[0].run("[ $(ls /data/*/cias-originals/* | wc -l) = 3 ]")?;
    Ok(())
}

/// As docs/how-to/repair-damaged-files.md describes it.
fn empty_trash(rack: &Rack) -> Result<()> {
    let node = &rack.servers[1];
    let find = "find /mnt/mfsmeta/trash -type f";
    node.run(&format!("rm {IMAGES}/torn"))?;
    node.run("mkdir -p /mnt/mfsmeta && mfsmount -m -H cias-pve-master /mnt/mfsmeta")?;
    node.run_expecting(&format!("{find} -delete -print"), 0, &["torn"])?;
    node.run(&format!("! {find} | grep torn && umount /mnt/mfsmeta"))?;
    Ok(())
}

/// Guests that write raise no alarm, and only the Master scrubs.
fn scrub_under_writers(rack: &Rack) -> Result<()> {
    rack.servers[0].run("qm start 102")?;
    let master = rack.wait_for_holder_of_vip()?;
    rack.servers[1 - master].run_expecting(SCRUB_AGAIN, 0, &["the Master scrubs"])?;

    let writers = DiskWriters::start(rack, &[0], Pace::Busy, 1)?;
    for _ in 0..3 {
        writers.wait_for_flushes(rack)?;
        let report = rack.servers[master].run_expecting(SCRUB_AGAIN, 0, &["the pass ends"])?;
        rack.note(&report);
        ensure!(!report.contains("differ"), "a false alarm: {report}");
    }
    writers.stop_and_check(rack)?;
    Ok(())
}

/// The scrub finds a difference in a chunk that a guest keeps writing to, and leaves it as it is.
fn scrub_stale_copy(rack: &Rack) -> Result<()> {
    let master = &rack.servers[rack.wait_for_holder_of_vip()?];
    let read_copies = || master.run(&format!("mfsfileinfo {GUEST_DISK} | sed 's/mtime.*//'"));
    let count_writes = || rack.servers[0].run("wc -l </root/guest-102");
    rack.servers[1].run(&write_to_own_copy(GUEST_DISK))?;
    let (copies, writes) = (read_copies()?, count_writes()?);

    let report = master.run_expecting(SCRUB_AGAIN, 0, &["disk.raw differ"])?;
    rack.note(&report);
    ensure!(count_writes()? != writes, "the guest stands still");
    ensure!(read_copies()? == copies, "the scrub has changed the chunk");

    let finding = "disk.raw of VM 102 has copies that differ";
    let command = format!("cias repair {GUEST_DISK} --compare");
    rack.servers[1].run_expecting("cias doctor --patient", 1, &[finding, &command])?;
    rack.retry(|| master.run(&format!("cias status | grep '{finding}.*(warning)'")))?;
    Ok(())
}

/// A difference that vanishes leaves a warning, which only the administrator ends.
fn overwrite_stale_copy(rack: &Rack) -> Result<()> {
    let master = &rack.servers[rack.wait_for_holder_of_vip()?];
    rack.servers[0].run(&format!(
        "dd if=/root/data of={GUEST_DISK} bs=1 count=1 conv=notrunc,fsync"
    ))?;

    // A known difference is compared in each run, although no pass is due.
    let warning = "had copies that differed";
    master.run_expecting("cias watch scrub", 0, &["less than a day ago", warning])?;
    let compare = format!("{GUEST_DISK} --compare");
    rack.retry(|| repair(rack, &format!("{compare} --dry-run"), 0, &[warning]))?;
    let finding = format!("disk.raw of VM 102 {warning}");
    master.run_expecting("cias doctor --patient", 1, &[&finding])?;

    rack.retry(|| repair(rack, &format!("{compare} --yes"), 0, &["the warning ends"]))?;
    master.run("! cias doctor --patient | grep 'copies that differ'")?;
    Ok(())
}

fn drop_stale_copy(rack: &Rack) -> Result<()> {
    let master = &rack.servers[rack.wait_for_holder_of_vip()?];
    rack.servers[1].run(&write_to_own_copy(GUEST_DISK))?;
    master.run_expecting(SCRUB_AGAIN, 0, &["disk.raw differ"])?;

    let difference = ["disk.raw of VM 102: bytes 0-65535 differ between"];
    repair(rack, "--compare", 1, &difference)?;
    let distrust = format!("{GUEST_DISK} --compare --yes --distrust $(hostname)");
    repair(rack, &distrust, 0, &difference)?;
    rack.servers[1].run(&format!("cmp -n 300000 {GUEST_DISK} /root/data"))?;

    // The repair has ended the finding, and leaves no warning in its place.
    rack.wait_on(1, &format!("mfsfileinfo {GUEST_DISK} | grep 'copy 2'"))?;
    rack.retry(|| master.run_expecting("cias watch scrub", 0, &["less than a day ago"]))?;
    master.run("! cias doctor --patient | grep 'copies that differ'")?;
    rack.retry(|| {
        repair(
            rack,
            &format!("{GUEST_DISK} --compare"),
            0,
            &["no copies differ"],
        )
    })
}
