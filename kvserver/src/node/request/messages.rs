//! Sends the messages that clients publish at about the same time in one broadcast.

use squall_resp::Frame;

use crate::node::bundler::{Bundler, REQUEST_BYTES_MAX};
use crate::node::cluster::Broadcast;

/// Bundles broadcasts, which are arrays of requests. A result has the response of each member.
#[derive(Default)]
pub(crate) struct Messages(Bundler<Vec<Frame>, Vec<Frame>>);

impl Messages {
    /// As [`Broadcast::call_in_order`].
    pub fn send(&self, broadcast: &Broadcast, request: &Frame) -> Vec<Frame> {
        if !broadcast.may_have_subscribers() {
            return Vec::new();
        }
        match (request, request.encoded_bytes_min()) {
            (Frame::Array(requests), bytes @ ..=REQUEST_BYTES_MAX) => {
                let result =
                    self.0.execute(requests.clone(), bytes, |all| send_all(broadcast, all));
                result.unwrap_or_default()
            }
            _ => broadcast.call_in_order(request),
        }
    }
}

/// Joins the requests of several clients, and divides each member's response among them.
fn send_all(broadcast: &Broadcast, by_client: Vec<Vec<Frame>>) -> Vec<Vec<Frame>> {
    let counts: Vec<usize> = by_client.iter().map(Vec::len).collect();
    let joined = Frame::Array(by_client.into_iter().flatten().collect());
    let mut responses_by_client = vec![Vec::new(); counts.len()];
    for response in broadcast.call_in_order(&joined) {
        let Frame::Array(results) = response else { continue };
        let mut results = results.into_iter();
        for (responses, count) in responses_by_client.iter_mut().zip(&counts) {
            responses.push(Frame::Array(results.by_ref().take(*count).collect()));
        }
    }
    responses_by_client
}
