//! The lab builds a stand-in for the stock ISO from Debian packages, and tests the product on
//! servers in QEMU and in containers.
//!
//! The modules are listed from top to bottom: each uses only those below it.

pub mod ci; // runs CI's jobs within a time budget

pub mod demo; // what `ci/demo` shows

pub mod scenarios; // what servers go through, and what must be true afterwards

pub mod exercise; // uses any throw-away cluster over ssh, as its administrator would

pub mod nemesis; // random faults and commands on a rack

pub mod waits; // times what users wait for, for `ci/bench`

pub mod many_nodes; // a cluster of the size that the README promises

pub mod power_cuts; // seeded power cuts of a rack, under guests that write

pub mod soak; // failovers under load, on a rack

mod ceph; // the servers of a site with Ceph

mod zfs; // the ISO of Proxmox VE 9 with ZFS

mod in_use; // a rack with large images, slow hardware and busy guests

pub mod recorder; // copies what CIAS stores on a rack's servers

pub mod rack; // whole servers in containers

pub mod harness; // installed servers, workstations and checks that scenarios share

pub mod context; // what a scenario runs with

pub mod site; // the lab's site file

mod nas; // an NFS server on the lab's network

mod sink; // a mail relay and a webhook receiver

mod backends; // QEMU, and the container launcher

pub mod pve9; // the stand-in for the ISO of Proxmox VE 9

pub mod base; // the stand-in for the ISO of Proxmox VE 3.2

mod net; // the lab's network

mod node_shell; // pieces of shell that run on nodes

mod phases; // timing tables

pub mod shell_blocks; // the commands in a document

pub mod terminal; // answers a program's prompts

mod cache; // directories that outlive a run

pub mod wait; // polling with deadlines
