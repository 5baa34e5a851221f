//! Sends the front end's broadcasts to the other nodes.

use squall_kvserver_frontend::Broadcaster;
use squall_resp::Frame;

use crate::node::cluster::Broadcast;
use crate::node::request::Messages;

pub(super) struct NodeBroadcaster {
    pub broadcast: Broadcast,
    pub messages: Messages,
}

impl Broadcaster for NodeBroadcaster {
    fn broadcast(&self, request: &Frame) -> Vec<Frame> {
        self.broadcast.call(request)
    }

    fn broadcast_in_order(&self, request: &Frame) -> Vec<Frame> {
        self.messages.send(&self.broadcast, request)
    }

    fn broadcast_one_way(&self, request: &Frame) {
        self.broadcast.notify(request);
    }
}
