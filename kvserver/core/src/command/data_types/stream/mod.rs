//! The commands of streams and of their consumer groups.

mod claim;
mod entries;
mod group;
mod id;
mod info;
mod pending;
mod read;
mod read_group;
mod trim;

pub use claim::{xautoclaim, xclaim};
pub use entries::{xadd, xdel, xrange, xsetid};
pub use group::{
    xgroup_create, xgroup_createconsumer, xgroup_delconsumer, xgroup_destroy, xgroup_setid,
};
pub use id::parse_id;
pub use info::{xinfo_consumers, xinfo_groups, xinfo_stream};
pub use pending::{xack, xpending};
pub use read::{ReadOptions, xread, xread_blocking};
pub use read_group::xreadgroup;
pub use trim::xtrim;
