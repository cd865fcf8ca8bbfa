//! What happens once a member cannot write its database, as on a full disk. Like the real pmxcfs, it
//! leaves the group, so the others go on. It keeps running, still shows quorum, stays online in every
//! `.members`, and takes no change until it is restarted (docs/dev/facts-pve-9.md 6.2).

use std::net::SocketAddr;

use super::message::GroupRequest;
use super::{GroupState, ReplicationGroup};
use crate::wire::PEER_TIMEOUT;

impl ReplicationGroup {
    pub(super) fn announce_departure(&self) {
        let mut view = self.lock().view.clone();
        view.members.remove(&view.me);
        for address in view.members.into_values() {
            // A member that misses this learns it from the reply to its next request.
            let _ = self.call_member(address, GroupRequest::Leave, PEER_TIMEOUT);
        }
    }
}

impl GroupState {
    pub(super) fn remove_member(&mut self, address: SocketAddr) {
        let members = &mut self.view.members;
        let departed = members.extract_if(.., |_, member| *member == address);
        self.departed.extend(departed);
        self.online.retain(|id| members.contains_key(id));
        self.is_synchronised = false;
    }

    /// Takes back the member `id` if it had left. Only a restarted daemon asks for anything.
    pub(super) fn readmit_member(&mut self, id: u32) {
        if let Some(address) = self.departed.remove(&id) {
            self.view.members.insert(id, address);
            self.is_synchronised = false;
        }
    }
}
