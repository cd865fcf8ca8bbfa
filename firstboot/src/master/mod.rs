//! Which node is the Master, and what moves with that role.

pub mod bring_up;
pub mod dead;
pub mod default_route;
pub mod fitness;
pub mod guard;
pub mod guests;
pub mod mend;
mod resident;
pub mod rival_chunks;
pub mod role;
pub mod route;
pub mod services;
pub mod step_down;
pub mod steward;
pub mod switch;
pub mod thaw;
pub mod transitions;
pub mod verdict;
