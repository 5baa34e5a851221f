//! Reads S3's XML. It ignores name spaces and unknown elements, in which the services differ.

use roxmltree::{Document, Node};
use ureq::Body;

use super::failure::Failure;

/// A page of 1000 keys of 1024 escaped bytes fits.
const BODY_BYTES_MAX: u64 = 8 << 20;

#[derive(Clone, Copy)]
pub(super) struct Element<'a>(Node<'a, 'a>);

impl<'a> Element<'a> {
    pub(super) fn name(self) -> &'a str {
        self.0.tag_name().name()
    }

    pub(super) fn children(self, name: &str) -> impl Iterator<Item = Self> {
        self.0.children().map(Self).filter(move |child| child.name() == name)
    }

    /// Returns the text of a child, unless that is absent or empty.
    pub(super) fn text(self, name: &str) -> Option<&'a str> {
        self.children(name).next()?.0.text()
    }

    /// Interprets an `Error` element.
    pub(super) fn failure(self, status: u16) -> Failure {
        let text = |name| self.text(name).unwrap_or_default();
        Failure::from_response(status, text("Code"), text("Message"))
    }
}

/// Receives a document, and passes its root to `read`.
pub(super) fn receive<T>(body: &mut Body, read: impl FnOnce(Element) -> T) -> Result<T, Failure> {
    let text = body.with_config().limit(BODY_BYTES_MAX).lossy_utf8(true).read_to_string()?;
    // White space keeps the connection alive during a slow request.
    match Document::parse(text.trim_start()) {
        Ok(document) => Ok(read(Element(document.root_element()))),
        Err(_) if body.mime_type() == Some("text/html") => Err(Failure::not_s3("is a web page")),
        Err(_) => Err(Failure::passing("the response is truncated, or is not XML")),
    }
}

pub(super) fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
