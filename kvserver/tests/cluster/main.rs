//! Integration tests with clusters of real processes, mostly under faults.
//!
//! They form one program, so that it can limit the number of concurrent clusters. Time bounds are
//! so wide that only a broken cluster misses them.

#[path = "../harness/mod.rs"]
mod harness;

mod addresses;
mod admin_port;
mod arrays;
mod auth;
mod backup;
mod backup_age;
mod bad_input;
mod basics;
mod bench;
mod blocking;
mod bring_back;
mod bundles;
mod certificates;
mod check_config;
mod client_cache;
mod clocks;
mod credentials;
mod damaged_disk;
mod discovery;
mod encryption;
mod eviction;
mod exactly_once;
mod expiry;
mod failing_disk;
mod failover;
mod fibers;
mod files;
mod full_disk;
mod health;
mod kvctl;
mod kvctl_sessions;
mod late_readers;
mod later_commands;
mod launch;
mod leaving;
mod limits;
mod linearizable;
mod logs;
mod long_commands;
mod members;
mod memory;
mod metrics_page;
mod migration;
mod no_quorum;
mod observe;
mod old_names;
mod operations;
mod otlp;
mod own_writes;
mod partition;
mod pause;
mod probes;
mod pubsub;
mod recover;
mod refused_writes;
mod replicas;
mod request_shapes;
mod restart;
mod rolling;
mod scripts;
mod server_commands;
mod service;
mod stop;
mod stored;
mod tracking;
mod transactions;
mod unique_ids;
mod unix_socket;
mod users;
mod watch;
