//! The console's page, which `page/` has in parts. `console_api/` serves its requests.

use super::http::{Response, Status};

const STYLE: &str = concat!(
    include_str!("page/style.css"),
    include_str!("page/charts.css"),
    include_str!("page/keys.css"),
    include_str!("page/placement.css"),
);
/// One module, in which a file's constants may use those of the files before it.
const SCRIPT: &str = concat!(
    include_str!("page/chinese.js"),
    include_str!("page/session.js"),
    include_str!("page/elements.js"),
    include_str!("page/format.js"),
    include_str!("page/binary.js"),
    include_str!("page/json.js"),
    include_str!("page/viewer.js"),
    include_str!("page/types.js"),
    include_str!("page/key.js"),
    include_str!("page/tree.js"),
    include_str!("page/keys.js"),
    include_str!("page/shell.js"),
    include_str!("page/timeline.js"),
    include_str!("page/ticks.js"),
    include_str!("page/chart.js"),
    include_str!("page/cluster.js"),
    include_str!("page/placement.js"),
    include_str!("page/availability.js"),
    include_str!("page/fibers.js"),
    include_str!("page/main.js"),
);

/// Assembles the page. Its security policy lets only elements with this response's nonce run.
pub(super) fn page() -> Response {
    let Ok(nonce) = nonce() else {
        return Response::text(Status::Conflict, "the system has no random numbers");
    };
    let body = include_str!("page/index.html")
        .replace("NONCE", &nonce)
        .replace("STYLE", STYLE)
        .replace("SCRIPT", SCRIPT);
    Response::ok("text/html; charset=utf-8", body)
}

/// Returns 128 random bits, in hexadecimal.
fn nonce() -> Result<String, getrandom::Error> {
    Ok(format!("{:016x}{:016x}", getrandom::u64()?, getrandom::u64()?))
}
