//! The Master answers servers that have a site key of before `cias rotate`, and refuses each of them. Without an
//! answer they would found a second cluster on the same addresses.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::cluster::ledger_store;
use crate::election::frame::{Codec, Refusal};
use crate::election::link::{Link, Received};
use crate::election::nonces;
use crate::election::output::Output;
use crate::election::state::{ElectionState, Me};
use crate::election::timing::Timing;
use crate::host::clock;
use crate::host::log::Log;
use crate::host::system::Sysroot;
use crate::operations::rotate;
use crate::services::keepalived::BRIDGE;
use crate::state::journal;
use crate::state::role::Office;

const REASON: &str = "this server has a site key that `cias rotate` has replaced: install it from a medium with the new site file";

/// How often it looks whether it has to speak.
const IDLE: Duration = Duration::from_secs(5);

/// How often frames are read, and how many at most.
const LOOK: (Duration, usize) = (Duration::from_millis(200), 1000);

/// Starts the thread, which ends with the process. `own` is the present key.
pub fn start(root: &Sysroot, log: &Arc<Log>, me: &Me, own: &str) {
    let root = root.clone();
    let log = log.clone();
    let me = me.clone();
    let own = own.to_owned();
    std::thread::spawn(move || {
        loop {
            std::thread::sleep(IDLE);
            if let Err(error) = refuse(&root, &log, &me, &own) {
                log.note(&format!(
                    "warning: servers from old media get no answer: {error:#}"
                ));
                std::thread::sleep(Duration::from_mins(1));
            }
        }
    });
}

/// Speaks with each former key for as long as this node is the Master.
fn refuse(root: &Sysroot, log: &Log, me: &Me, own: &str) -> Result<()> {
    let role = journal::read(root)?.and_then(|state| state.role);
    let is_master = || Office::of(root, role).is_master();
    let mut keys = if is_master() {
        rotate::former_keys(root)
    } else {
        Vec::new()
    };
    // During a rotation the list has the key that this agent still speaks with.
    keys.retain(|key| key != own);
    if keys.is_empty() {
        return Ok(());
    }
    let link = Link::open(BRIDGE)?.context("there is no bridge")?;
    let mut voices = Vec::new();
    for key in &keys {
        let now = clock::monotonic();
        let mut state = ElectionState::new(
            me.clone(),
            Timing::default(),
            nonces()?,
            fastrand::u64(..),
            now,
        );
        state.set_carrier(true, now);
        state.set_member(true, now);
        voices.push((Codec::new(key)?, state));
    }
    while is_master() {
        std::thread::sleep(LOOK.0);
        let next = || {
            if let Ok(Received::Frame(bytes)) = link.receive() {
                Some(bytes)
            } else {
                None
            }
        };
        let (heard, now): (Vec<_>, _) = (
            std::iter::from_fn(next).take(LOOK.1).collect(),
            clock::monotonic(),
        );
        for (codec, state) in &mut voices {
            let mut out = state.tick(now);
            out.extend(
                heard
                    .iter()
                    .filter_map(|bytes| codec.decode(bytes).ok())
                    .flat_map(|frame| state.receive(&frame, now)),
            );
            for output in out {
                let frame = match output {
                    Output::Send(frame) => frame,
                    Output::Asked(asking) => {
                        log.note(&format!("gives {} no place: {REASON}", asking.from));
                        let is_retired = |address| {
                            ledger_store::read(root).is_ok_and(|ledger| ledger.is_retired(address))
                        };
                        let is_final = asking.request.holds.is_some_and(is_retired);
                        state.refuse(
                            Refusal {
                                to: asking.from,
                                echo: asking.nonce,
                                is_final,
                                reason: REASON.to_owned(),
                            },
                            now,
                        )
                    }
                    _ => continue,
                };
                link.send(&codec.encode(&frame)?)?;
            }
        }
    }
    Ok(())
}
