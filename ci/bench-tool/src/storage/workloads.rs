//! What the guests do, and on which hardware.

use clap::ValueEnum;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hardware {
    /// This machine's disk, and links without a limit.
    FastDisk,
    SlowFlush,
    Gigabit,
}

impl Hardware {
    pub fn name(self) -> &'static str {
        match self {
            Self::FastDisk => "fast disk",
            Self::SlowFlush => "8 ms flush",
            Self::Gigabit => "1 Gbit/s",
        }
    }
}

/// What the requests of one queue are. They have 4 KiB unless they are sequential.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pattern {
    /// Overwrites a cached block, and flushes.
    Commit,
    /// The same, but all writes that wait for a flush share one, as in a guest's kernel.
    CommitWithMergedFlush,
    /// Writes into a hole of a sparse image, and flushes.
    CommitIntoHole,
    /// Overwrites a block of the large image that no cache has, and flushes.
    ColdCommit,
    /// The same, but only the end of the run flushes.
    ColdWrite,
    ColdRead,
    /// Seven cold reads in ten, and three cold writes.
    Mix,
    SequentialWrite,
    /// On another node than the writer's.
    SequentialRead,
    SequentialReadOnWritersNode,
}

impl Pattern {
    pub fn is_sequential(self) -> bool {
        matches!(
            self,
            Self::SequentialWrite | Self::SequentialRead | Self::SequentialReadOnWritersNode
        )
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Image {
    /// One of several small, full images, by its number.
    Small(usize),
    /// Sparse, with some data in each chunk.
    Large,
    /// A smaller one of that kind, as qcow2 without preallocation. Ceph has only raw images.
    Qcow2,
    /// A new one for each round and hardware.
    Stream,
}

/// The requests that one VM has under way on one image.
#[derive(Clone, Copy, Debug)]
pub struct Queue {
    pub image: Image,
    pub pattern: Pattern,
    pub depth: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum StorageWorkload {
    Commit,
    Commit16,
    Commit16Merged,
    CommitLarge,
    Qcow2Commit,
    Qcow2Commit16,
    Read,
    Read32,
    Write32,
    Mix,
    ReadBesideCommits,
    FourVms,
    SequentialWrite,
    SequentialRead,
    SlowCommit,
    SlowCommit16,
    SlowQcow2Commit,
    SlowMix,
    SlowReadBesideCommits,
    SlowReadBesideVm,
    GigabitWrite,
    GigabitRead,
}

pub struct WorkloadPlan {
    pub hardware: Hardware,
    pub name: &'static str,
    /// The queues whose requests count.
    pub measured: Vec<Queue>,
    /// A queue that runs at the same time.
    pub beside: Option<Queue>,
}

impl WorkloadPlan {
    pub fn queues(&self) -> impl Iterator<Item = Queue> {
        self.measured.iter().copied().chain(self.beside)
    }

    fn beside(mut self, image: Image, pattern: Pattern, depth: usize) -> Self {
        self.beside = Some(Queue {
            image,
            pattern,
            depth,
        });
        self
    }

    fn on(mut self, hardware: Hardware) -> Self {
        self.hardware = hardware;
        self
    }
}

fn plan(name: &'static str, image: Image, pattern: Pattern, depth: usize) -> WorkloadPlan {
    WorkloadPlan {
        hardware: Hardware::FastDisk,
        name,
        measured: vec![Queue {
            image,
            pattern,
            depth,
        }],
        beside: None,
    }
}

impl StorageWorkload {
    pub fn plan(self) -> WorkloadPlan {
        use Hardware::{Gigabit, SlowFlush};
        use Image::{Large, Qcow2, Small, Stream};
        use Pattern::{
            ColdCommit, ColdRead, ColdWrite, Commit, CommitIntoHole, CommitWithMergedFlush, Mix,
            SequentialRead, SequentialReadOnWritersNode, SequentialWrite,
        };

        match self {
            Self::Commit => plan("write and flush, depth 1", Small(0), Commit, 1),
            Self::Commit16 => plan("write and flush, depth 16", Small(0), Commit, 16),
            Self::Commit16Merged => {
                let name = "write and flush, depth 16, merged flushes";
                plan(name, Small(0), CommitWithMergedFlush, 16)
            }
            Self::CommitLarge => {
                let name = "write and flush, depth 1, large image";
                plan(name, Large, CommitIntoHole, 1)
            }
            Self::Qcow2Commit => {
                let name = "write and flush, depth 1, thin qcow2";
                plan(name, Qcow2, CommitIntoHole, 1)
            }
            Self::Qcow2Commit16 => {
                let name = "write and flush, depth 16, thin qcow2";
                plan(name, Qcow2, CommitIntoHole, 16)
            }
            Self::Read => plan("cold reads, depth 1", Large, ColdRead, 1),
            Self::Read32 => plan("cold reads, depth 32", Large, ColdRead, 32),
            Self::Write32 => plan("unflushed writes, depth 32", Large, ColdWrite, 32),
            Self::Mix => plan("70 % reads, depth 32", Large, Mix, 32),
            Self::ReadBesideCommits => {
                let name = "reads while the image commits";
                plan(name, Large, ColdRead, 1).beside(Large, ColdCommit, 1)
            }
            Self::FourVms => {
                let mut plan = plan("four VMs write and flush", Small(0), Commit, 1);
                let first = plan.measured[0];
                plan.measured.extend((1..4).map(|number| Queue {
                    image: Small(number),
                    ..first
                }));
                plan
            }
            Self::SequentialWrite => plan("sequential write", Stream, SequentialWrite, 16),
            Self::SequentialRead => plan("sequential read", Stream, SequentialRead, 16),
            Self::SlowCommit => Self::Commit.plan().on(SlowFlush),
            Self::SlowCommit16 => Self::Commit16.plan().on(SlowFlush),
            Self::SlowQcow2Commit => Self::Qcow2Commit.plan().on(SlowFlush),
            Self::SlowMix => Self::Mix.plan().on(SlowFlush),
            Self::SlowReadBesideCommits => Self::ReadBesideCommits.plan().on(SlowFlush),
            Self::SlowReadBesideVm => plan("reads beside a busy VM", Large, ColdRead, 1)
                .beside(Small(0), Mix, 32)
                .on(SlowFlush),
            Self::GigabitWrite => Self::SequentialWrite.plan().on(Gigabit),
            Self::GigabitRead => {
                let name = "sequential read on the writer's node";
                plan(name, Stream, SequentialReadOnWritersNode, 16).on(Gigabit)
            }
        }
    }

    /// The share of Ceph's speed that this workload should reach.
    pub fn least_ratio(self) -> f64 {
        if self == Self::SlowMix { 0.8 } else { 0.6 }
    }
}
