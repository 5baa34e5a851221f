//! A client's position in its trace, as in the W3C `traceparent` header.

use std::num::NonZeroU64;

#[derive(Clone, Copy, Debug, Default)]
pub struct TraceParent {
    /// 0 starts a new trace.
    pub trace_id: u128,
    /// 0 if the client has no span.
    pub span_id: u64,
}

impl TraceParent {
    /// Returns the id of a `kvctl trace`, which uses it for the trace and for the span.
    pub fn short_id(&self) -> Option<NonZeroU64> {
        NonZeroU64::new(self.span_id).filter(|id| u128::from(id.get()) == self.trace_id)
    }

    /// Parses a header's value, and returns whether the client records this trace.
    pub fn parse(text: &str) -> Option<(Self, bool)> {
        let mut fields = text.split('-');
        let mut hex = |digits| {
            let field =
                fields.next().filter(|field| field.len() == digits && !field.starts_with('+'));
            u128::from_str_radix(field?, 16).ok()
        };
        let (..0xff, trace_id @ 1.., span_id @ 1.., flags) = (hex(2)?, hex(32)?, hex(16)?, hex(2)?)
        else {
            return None;
        };
        Some((Self { trace_id, span_id: span_id as u64 }, flags & 1 == 1))
    }
}
