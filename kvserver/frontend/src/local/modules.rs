//! Lists JSON and Bloom filters as the modules that they are in Redis, so that clients find them.

use squall_api::features::MODULE_TYPES;
use squall_kvserver_core::command::Group;
use squall_resp::Frame;

use crate::front_end::FrontEnd;

/// That of the modules of Redis 8.8.0.
const VERSION: i64 = 80_800;

/// Returns the names of the modules whose commands the cluster accepts.
fn names(front: &FrontEnd) -> impl Iterator<Item = &'static str> {
    let are_accepted = front.cluster.status.expected_level() >= MODULE_TYPES;
    [Group::Bloom, Group::Json].into_iter().filter_map(Group::module).filter(move |_| are_accepted)
}

/// `MODULE LIST`, and the same field of `HELLO`.
pub fn list(front: &FrontEnd) -> Frame {
    Frame::array(names(front).map(|name| {
        Frame::fields([
            ("name", name.into()),
            ("ver", VERSION.into()),
            ("path", "".into()),
            ("args", Frame::EMPTY),
        ])
    }))
}

/// Returns the values of the fields `module` of `INFO`.
pub fn descriptions(front: &FrontEnd) -> impl Iterator<Item = String> {
    let rest = "api=1,filters=0,usedby=[],using=[],options=[]";
    names(front).map(move |name| format!("name={name},ver={VERSION},{rest}"))
}
