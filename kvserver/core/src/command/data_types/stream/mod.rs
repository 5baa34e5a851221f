//! The commands of streams and of their consumer groups.

mod claim;
mod claim_idle;
mod delete;
mod entries;
mod group;
mod id;
mod idempotence;
mod info;
mod pending;
mod read;
mod read_group;
mod release;
mod trim;

pub use claim::{xautoclaim, xclaim};
pub use claim_idle::next_idle_ms;
pub use delete::{xackdel, xdel, xdelex};
pub use entries::{xadd, xrange, xsetid};
pub use group::{
    xgroup_create, xgroup_createconsumer, xgroup_delconsumer, xgroup_destroy, xgroup_setid,
};
pub use id::parse_id;
pub use idempotence::{xcfgset, xidmprecord};
pub use info::{xinfo_consumers, xinfo_groups, xinfo_stream};
pub use pending::{xack, xpending};
pub use read::{ReadOptions, reads_last, xread, xread_blocking};
pub use read_group::xreadgroup;
pub use release::xnack;
pub use trim::xtrim;
