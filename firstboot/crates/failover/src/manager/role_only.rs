//! The Master's role in a site without `MooseFS`. A takeover has no metadata to restore there, so
//! the winner of the election is ready at once.

use std::sync::Arc;

use anyhow::Result;
use cias_cluster::voting::view::ElectorView;
use cias_guests::failover_context::lock;
use cias_host::files;
use cias_storage::moosefs::daemon::services_were_stopped;

use super::{FailoverManager, takeover};
use crate::shutdown::FINAL_COPY_REQUEST;

/// Takes the role over if this node has just been elected.
pub(super) fn reconcile(manager: &Arc<FailoverManager>, view: &ElectorView) -> Result<()> {
    let root = &manager.node.root;
    if services_were_stopped(root) {
        // A shutdown of the site has no final metadata to wait for.
        return files::remove(&root.path(FINAL_COPY_REQUEST));
    }

    match view.takeover_term() {
        Some(term) if view.is_fresh() && lock(&manager.report).stage_of(term).is_none() => {
            manager.with_log(|system| takeover::run(manager, system, view, term))
        }
        _ => Ok(()),
    }
}
