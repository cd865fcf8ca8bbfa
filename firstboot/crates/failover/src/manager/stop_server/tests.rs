use std::io::Read;
use std::process::{Command, Stdio};

use cias_host::testing::Tree;
use cias_host::testing::cluster::put;
use cias_storage::moosefs::MFS_DATA_DIR;
use cias_storage::moosefs::dialect::{V1_6, V3_0};
use cias_storage::testing;

use super::*;

/// A stand-in for the metadata server. It holds the lock, and after SIGTERM sleeps for as many
/// seconds as its argument says.
const SERVER_SCRIPT: &str = r"use Fcntl; open my $lock, '>', '.mfsmaster.lock' or die;
    fcntl $lock, F_SETLK, my $all = pack 'sx30', F_WRLCK or die;
    $SIG{TERM} = sub { sleep $ARGV[0]; exit 0 };
    syswrite STDOUT, '.'; sleep 1 for 1 .. 60";

#[test]
fn a_server_of_1_6_that_waits_is_killed_with_a_complete_log_and_one_that_saves_is_left_to_it() {
    // A server that saves has closed its log. All of these outlast the second after which a waiting
    // one is killed.
    for (what, dialect, changes, seconds, is_killed) in [
        ("1.6.27 waits", &V1_6, "changelog.0.mfs", "30", true),
        ("1.6.27 saves", &V1_6, "changelog.1.mfs", "2", false),
        (
            "the log of 3.0 may lack changes",
            &V3_0,
            "changelog.0.mfs",
            "2",
            false,
        ),
    ] {
        let tree = Tree::from_text(&format!("{MFS_DATA_DIR}/\n"));
        let runner = cias_platform::programs::quiet_runner();
        let system = System::new(tree.root(), &runner);
        let directory = system.root.path(MFS_DATA_DIR);
        put(
            &directory.join("metadata.mfs.back"),
            testing::metadata_file(5),
        );
        put(&directory.join(changes), "5: a\n");
        let mut perl = Command::new("perl");
        perl.args(["-e", SERVER_SCRIPT, seconds])
            .current_dir(&directory)
            .stdout(Stdio::piped());
        let mut server = perl.spawn().unwrap();
        server.stdout.take().unwrap().read_exact(&mut [0]).unwrap();

        stop_metadata_server(&system, dialect).unwrap();
        assert_eq!(!server.wait().unwrap().success(), is_killed, "{what}");
        let is_complete = || testing::summary_of(&system.root).unwrap().is_complete;
        assert_eq!(is_complete(), is_killed, "{what}");
        put(&directory.join("changelog.0.mfs"), "5: a\n6: b\n");
        assert!(
            !is_complete(),
            "{what}: the note is about an earlier version"
        );
    }
}
