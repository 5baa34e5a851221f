//! The benchmarks that use all cores. Each runtime's program implements those that it supports.

use clap::ValueEnum;
use serde::Serialize;

/// Tasks that share the mutex of [`Load::ContendedMutex`].
pub const CONTENDERS: u64 = 64;
/// Producers of [`Load::ManyToMany`], and as many consumers.
pub const PRODUCERS: u64 = 16;
/// Values that the channel of [`Load::ManyToMany`] holds.
pub const CHANNEL_CAPACITY: usize = 64;

/// A benchmark on all cores. The first four compare runtimes. The others are [`crate::everyday`]
/// uses of std, for which `count` is the work in percent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Load {
    /// A binary tree of tasks with `count` leaves. Each task joins its two children.
    SpawnTree,
    /// 64 tasks increment a counter `count` times in total, under the runtime's own mutex.
    ContendedMutex,
    /// The same under `std::sync::Mutex`.
    ContendedStdMutex,
    /// 16 producers send `count` numbers in total to 16 consumers, through one channel.
    ManyToMany,
    /// 32 tasks open and read a cached file of 2,000 bytes.
    ReadSmallFiles,
    /// 32 tasks read a cached file of 4 MiB through a `BufReader`.
    ReadLines,
    /// 32 tasks append 100 bytes at a time to a file each.
    AppendToLog,
    /// 16 clients open a TCP connection for each request; the server starts a task for each.
    ShortConnections,
    /// 32 clients set a timeout before each request.
    RequestsWithTimeouts,
    /// 16 pairs exchange UDP datagrams.
    Datagrams,
    /// One task sends 64 KiB at a time to another over TCP.
    StreamBytes,
    /// 64 tasks share a `Mutex`.
    OneMutex,
    /// 64 tasks share an `RwLock`; one access in 20 writes.
    OneRwlock,
    /// 32 producers send to one consumer through a `sync_channel` of 16 values.
    BoundedChannel,
    /// 16 producers and 16 consumers share a queue of a `Mutex` and two `Condvar`s.
    CondvarQueue,
    /// 8 tasks compute and meet at a `Barrier`.
    ComputeInSteps,
    /// 16 tasks resolve `localhost`.
    LookUpNames,
    /// 8 tasks run `/bin/true`.
    RunPrograms,
}
