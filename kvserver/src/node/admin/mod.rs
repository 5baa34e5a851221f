//! What a node shows to operators: the admin port with its pages and the console, the reports that
//! nodes request from each other, the node's history, and the export of traces.

// Each file uses only those below it:
//
//   server                       accepts connections, and serves one request on each
//   access, console_api, otlp    who may connect; the console's requests; the export of traces
//   inspect                      this node's reports, and the requests for those of others
//   pages                        the paths of the admin port
//   status, metrics, probes, profile, console
//   parts                        `Admin`: all that the files above report on
//   history, slots, query, http
//   totals                       the sums over the node's groups
mod access;
mod console;
mod console_api;
mod history;
pub(crate) mod http;
mod inspect;
mod metrics;
mod otlp;
mod pages;
mod parts;
mod probes;
mod profile;
mod query;
mod server;
mod slots;
mod status;
mod totals;

pub(super) use self::history::History;
pub(super) use self::inspect::inspect;
pub(super) use self::otlp::export_traces;
pub(super) use self::parts::Admin;
pub(super) use self::server::AdminServer;
