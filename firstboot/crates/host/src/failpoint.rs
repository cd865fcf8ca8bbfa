//! Points at which a test can cut the power: before and after every write and every command.
//!
//! They exist only with the cargo feature `failpoints`; in a release, [`hit`] does nothing.
//!
//! - `CIAS_FAILPOINT=NAME` kills the process at the point of that name.
//! - `CIAS_FAILPOINT=#N` kills it at the N-th point reached, counting from 1.
//! - `CIAS_FAILPOINT_LIST=FILE` appends the name of each point reached to FILE.
//! - `CIAS_FAILPOINT_EACH=FILE` kills it after the first disk write that FILE does not list yet,
//!   and adds that write to FILE. In the subcommand that `CIAS_FAILPOINT_EVERY` names, so does each
//!   other point after an effect, such as a command or a request.
#![cfg_attr(
    feature = "failpoints",
    expect(
        clippy::disallowed_methods,
        reason = "the list of points, in tests alone"
    )
)]

use std::sync::LazyLock;

/// Passes the point `name`; with the feature `failpoints` the process may end here as if the power
/// went.
#[cfg(feature = "failpoints")]
pub fn hit(name: &str) {
    use std::io::Write;
    use std::sync::atomic::{AtomicUsize, Ordering};
    static COUNT: AtomicUsize = AtomicUsize::new(0);

    #[cfg(feature = "testing")]
    count_down_to_cut();

    let count = COUNT.fetch_add(1, Ordering::SeqCst) + 1;
    if let Some(list) = std::env::var_os("CIAS_FAILPOINT_LIST") {
        // One write for each line, because disks are formatted in parallel.
        let opened = std::fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(&list);
        if let Err(error) =
            opened.and_then(|mut file| file.write_all(format!("{name}\n").as_bytes()))
        {
            // A test that counts points must not go on with a short list.
            eprintln!("error: listing failpoints in {}: {error}", list.display());
            std::process::abort();
        }
    }

    let wanted = std::env::var("CIAS_FAILPOINT").unwrap_or_default();
    if wanted == name || wanted == format!("#{count}") || record_new_point(name) {
        // No destructor and no flush runs after this: that is what a power cut looks like to a
        // process.
        let _ = nix::sys::signal::kill(nix::unistd::Pid::this(), nix::sys::signal::Signal::SIGKILL);
    }
}

/// Adds a point to the list in `CIAS_FAILPOINT_EACH`, and returns whether it was new.
#[cfg(feature = "failpoints")]
fn record_new_point(name: &str) -> bool {
    static PASSED: std::sync::Mutex<Vec<String>> = std::sync::Mutex::new(Vec::new());
    let Some(list) = std::env::var_os("CIAS_FAILPOINT_EACH") else {
        return false;
    };

    let verbs = ["write /", "rename /", "remove /", "sync /"];
    let is_write = verbs.iter().any(|verb| name.starts_with(verb)) && !name.contains(" /run/");
    let subcommand = std::env::var("CIAS_FAILPOINT_EVERY").ok();
    let wants_every = subcommand.is_some() && subcommand == std::env::args().nth(1);
    if !name.ends_with(" after") || !(is_write || wants_every) {
        return false;
    }

    // Leave out path components with a time stamp, which differ in each run. The manual pages that
    // an upgrade copies count as one write, because each kill takes a cluster ten seconds.
    let stable_parts: Vec<&str> = name
        .split('/')
        .take_while(|part| *part != "man8")
        .filter(|part| part.matches(char::is_numeric).count() < 9)
        .collect();
    let mut line = stable_parts.join("/") + "\n";
    if !is_write && let Ok(mut passed) = PASSED.lock() {
        // All commands of one program have one name, and a temporary file has another in each run.
        // So these points are told apart by their kind and their order.
        passed.push(stable_parts[0].to_owned());
        let number = passed.iter().filter(|it| *it == stable_parts[0]).count();
        line = format!("#{number} {}\n", stable_parts[0]);
    }
    let known = std::fs::read_to_string(&list).unwrap_or_default();
    if known.contains(&line) {
        return false;
    }
    std::fs::write(list, known + &line).is_ok()
}

/// Passes the point `name`; without the feature `failpoints` nothing happens.
#[cfg(not(feature = "failpoints"))]
pub fn hit(_name: &str) {
    #[cfg(feature = "testing")]
    count_down_to_cut();
}

/// The payload of the panic that stands in for a power cut.
#[cfg(feature = "testing")]
struct PowerCut;

#[cfg(feature = "testing")]
thread_local! {
    static POINTS_UNTIL_CUT: std::cell::Cell<Option<usize>> = const { std::cell::Cell::new(None) };
}

#[cfg(feature = "testing")]
fn count_down_to_cut() {
    if let Some(points) = POINTS_UNTIL_CUT.get() {
        POINTS_UNTIL_CUT.set(points.checked_sub(1));
        if points == 0 {
            std::panic::resume_unwind(Box::new(PowerCut));
        }
    }
}

/// Runs `work` in a unit test, and abandons it at the point with this `index`. Returns whether it
/// has come that far.
#[cfg(feature = "testing")]
pub fn cut_at(index: usize, work: impl FnOnce()) -> bool {
    POINTS_UNTIL_CUT.set(Some(index));
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
    POINTS_UNTIL_CUT.set(None);
    match result {
        Ok(()) => false,
        Err(payload) if payload.is::<PowerCut>() => true,
        Err(payload) => std::panic::resume_unwind(payload),
    }
}

/// A safety measure that `lab soak --without` or a simulation can turn off, to show what it
/// prevents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precaution {
    /// A Master whose lease has expired makes way for a candidate.
    CheckQuorum,
    /// In a site shutdown, every node gets the final metadata.
    FinalCopy,
    /// Guests are frozen when their lease expires.
    Freeze,
    /// A takeover admits clients only after the chunkservers have connected.
    Gate,
    /// An unhealthy Master hands its role over.
    Handover,
    /// A node with frozen guests is cut off from shared storage.
    HoldWrites,
    /// Nodes keep their votes during a site shutdown.
    KeepVoters,
    /// The firewall shuts clients out when the Master's lease expires.
    Lease,
    /// A node that may have lost its guests checks who owns them before they run on.
    OwnershipCheck,
    /// A candidate asks for pre-votes before it starts a new term.
    PreVote,
    /// After a forced promotion, the chunkservers of absent nodes are refused.
    Quarantine,
    /// A takeover prefers metadata of the newest term to the highest version.
    NewestTerm,
    /// A takeover with an incomplete change log skips inode numbers.
    SkipInodes,
    /// A takeover unlocks the chunks that were being written.
    UnlockChunks,
    /// A node that is a majority by itself waits for its peer after a boot.
    WaitAfterBoot,
}

impl AsRef<str> for Precaution {
    /// The name in `CIAS_WITHOUT`.
    fn as_ref(&self) -> &str {
        match self {
            Self::CheckQuorum => "check-quorum",
            Self::FinalCopy => "final-copy",
            Self::Freeze => "freeze",
            Self::Gate => "gate",
            Self::Handover => "handover",
            Self::HoldWrites => "hold",
            Self::KeepVoters => "keep-voters",
            Self::Lease => "lease",
            Self::OwnershipCheck => "ownership-check",
            Self::PreVote => "pre-vote",
            Self::Quarantine => "quarantine",
            Self::NewestTerm => "reign",
            Self::SkipInodes => "skip",
            Self::UnlockChunks => "unlock",
            Self::WaitAfterBoot => "wait-after-boot",
        }
    }
}

/// Whether `CIAS_WITHOUT`, a comma-separated list, turns this precaution off. Never true in a
/// release.
pub fn is_left_out(precaution: Precaution) -> bool {
    static NAMES: LazyLock<String> =
        LazyLock::new(|| std::env::var("CIAS_WITHOUT").unwrap_or_default());

    #[cfg(any(test, feature = "testing"))]
    if LEFT_OUT.with_borrow(|left_out| left_out.contains(&precaution)) {
        return true;
    }
    cfg!(feature = "failpoints") && NAMES.split(',').any(|name| name == precaution.as_ref())
}

#[cfg(any(test, feature = "testing"))]
thread_local! {
    static LEFT_OUT: std::cell::RefCell<Vec<Precaution>> = const { std::cell::RefCell::new(Vec::new()) };
}

/// Runs `work` without these precautions. Tests on other threads keep them.
#[cfg(any(test, feature = "testing"))]
pub fn leaving_out<T>(precautions: &[Precaution], work: impl FnOnce() -> T) -> T {
    let before = LEFT_OUT.replace(precautions.to_vec());
    let result = work();
    LEFT_OUT.set(before);
    result
}
