//! Random operations, with saves at random points. `CIAS_REPLAY_SEED` chooses other ones.

use anyhow::{Context, Result};
use fastrand::Rng;
use storage_lab::Daemon::Mount;

use super::recent_changes;
use super::saves::{Save, with_tools};

const SAVES: usize = 12;

/// Each `<a|b>` is a choice. The names are few, so that the operations meet. Many of them fail.
const OPERATIONS: &[&str] = &[
    "mkdir -p DIR",
    "rm -r DIR",
    "rm FILE",
    "echo >FILE",
    "echo >>FILE",
    "echo | dd of=FILE bs=64M seek=<0|1|3> conv=notrunc,fsync",
    "truncate -s <0|5|64M|100M|192M|1G> FILE",
    "(exec 3>>FILE; flock -n <-s|-x> 3; rm FILE; echo >&3)",
    "mv -T FILE FILE",
    "mv -T DIR DIR",
    "ln -f FILE FILE",
    "ln -sf '<f|%,()>' DIR/link",
    "mkfifo DIR/fifo",
    "chmod <700|777|2775> ANY",
    "chown <0|7>:<0|7> ANY",
    "USER touch FILE",
    "python3 -Sc 'import os; os.setxattr(\"ANY\", \"user.<a|b,>\", b\"<|%,\\0\\n)>\")'",
    "python3 -Sc 'import os; os.removexattr(\"ANY\", \"user.<a|b,>\")'",
    "mfssetfacl <-b|-k|-m u:7:rwx|-m g:7:r|-d -m u:7:rx> ANY",
    "mfssetquota <-i 1|-I 5|-l 1M|-L 300M|-p 1 -s 1> DIR",
    "mfsdelquota <-a|-A> DIR",
    "USER mfsmakesnapshot -o<|c|p> FILE FILE",
    "USER mfsmakesnapshot -o<|c|p> DIR/ DIR",
    "USER mfsrmsnapshot <|-f> ANY",
    "mfsappendchunks <|-s 0:1|-s 1:3> FILE FILE",
    "mfscreatesclass -K <1|2> <|-A 1 -d 1|-T 1|-a 1|-p 5> CLASS",
    "mfsmodifysclass <-K 1|-C 2|-c text> CLASS",
    "mfsclonesclass 2CP CLASS",
    "mfsrenamesclass CLASS old && mfsrenamesclass old CLASS; mfsdeletesclass old",
    "mfsdeletesclass CLASS",
    "USER mfssetsclass -r <2CP|x|y> ANY",
    "mfs<set|clr>archive ANY",
    "mfs<set|del>eattr -r -f <noowner|snapshot|undeletable> ANY",
    "mfscreatepattern -n <f|g> <||-u 7|-g 8> <-c x|-t 0|-f +noowner>",
    "mfsdeletepattern -n <f|g> <||-u 7|-g 8>",
    "mfssettrashtime -r <0|3600> ANY",
    "mv $trash/*<f|g> $trash/undel",
    "rm $trash/*<f|g>",
    "for file in $trash/*<f|g>; do echo <a|b|new>/g >$file; done",
];

const PLACEHOLDERS: [(&str, &str); 5] = [
    ("ANY", "<a|b|a/c|a/f|a/g|b/f|b/g>"),
    ("FILE", "<a|a|b|b|a/c>/<f|g>"),
    ("DIR", "<a|b|a/c>"),
    ("CLASS", "<x|y|z>"),
    ("USER", "<||setpriv --reuid 7 --regid 7 --groups 8>"),
];

/// The kinds of changes that the usual seed must bring about.
const COVERED: &str = "APPEND ARCHCHG ATTR CREATE FLOCK LENGTH LINK MOVE PATADD PATDEL PURGE \
    QUOTA ROLLBACK SCDEL SCDUP SCREN SCSET SETACL SETEATTR SETPATH SETSCLASS SETTRASHTIME \
    SETXATTR SNAPSHOT SYMLINK UNDEL UNLINK WRITE";

fn random_command(random: &mut Rng) -> String {
    let mut command = OPERATIONS[random.usize(..OPERATIONS.len())].to_owned();
    for (placeholder, choice) in PLACEHOLDERS {
        command = command.replace(placeholder, choice);
    }
    while let Some((before, rest)) = command.split_once('<') {
        let (choices, after) = rest.split_once('>').expect("a choice has an end");
        let choices: Vec<&str> = choices.split('|').collect();
        command = [before, choices[random.usize(..choices.len())], after].concat();
    }
    command + "\n"
}

#[test]
fn random_operations_are_replayed_onto_any_save() -> Result<()> {
    const BEGINNING: &str = "set +e; exec 2>&1; umask 0; mkdir -p a/c b
        for file in a/f a/g b/f; do [ -e $file ] || echo >$file; done";

    let Some(cluster) = crate::copies::start(1)? else {
        return Ok(());
    };
    let (node, other) = (cluster.node(0), cluster.node(1));
    other.kill(Mount)?;
    other.set(Mount, "mfsmeta,mfsflattrash")?;
    other.start(Mount)?;
    let beginning = format!("trash={}/trash; {BEGINNING}", other.mount().display());
    let seed = std::env::var("CIAS_REPLAY_SEED").ok();
    let mut random = Rng::with_seed(seed.as_deref().map_or(Ok(1), str::parse)?);

    let mut save = Save::take(node)?;
    for _ in 0..SAVES {
        let script: String = (0..random.usize(1..100))
            .map(|_| random_command(&mut random))
            .collect();
        with_tools(node, &format!("{beginning}\n{script}true"))?;
        save = save.check_replay(node).context(script)?;
    }

    let log = recent_changes(node);
    let mut missed: Vec<&str> = COVERED.split(' ').collect();
    missed.retain(|kind| !log.contains(&format!("|{kind}(")));
    assert!(seed.is_some() || missed.is_empty(), "no {missed:?}");
    Ok(())
}
