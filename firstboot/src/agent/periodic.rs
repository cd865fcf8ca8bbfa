//! Starts the periodic tasks that each subject lists.

use cias_health::is_unpaused_member;
use cias_host::system::Sysroot;
use cias_site::Site;
use cias_state::periodic::Task;

/// Starts the tasks that every site has. They run even while the site file cannot be read.
pub(crate) fn start(root: &Sysroot) {
    start_all(root, cias_cluster::tasks::of_node());
    start_all(root, cias_storage::tasks::of_node(root));
    start_all(root, cias_guests::tasks::of_node(root));
    start_all(root, cias_master::tasks::of_node(root));
    start_all(root, cias_setup::tasks::of_node());
    start_all(root, cias_hooks::tasks::of_node(root));
    start_all(root, cias_health::updates::tasks(root));
    start_all(root, cias_operations::watch::tasks::of_node(root));
}

pub(crate) fn start_for_site(root: &Sysroot, site: &Site, time_scale: u32) {
    start_all(root, cias_storage::tasks::of_site(root, site));
    start_all(root, cias_guests::tasks::of_site(site, time_scale));
    start_all(root, cias_master::tasks::of_site(root, site));
    start_all(root, cias_setup::tasks::of_site(site));
}

fn start_all(root: &Sysroot, tasks: Vec<Task>) {
    for task in tasks {
        task.start(root, is_unpaused_member);
    }
}
