//! Checks that transactions are strictly serializable, in the manner of Jepsen's Elle.
//!
//! Clients append unique numbers to lists, and read whole lists. A read therefore shows the order
//! of all earlier writes to its key, and the check needs no search among possible orders.
//!
//! A [`Generator`] draws transactions, sends each in one [`Form`], and records a [`History`]. The
//! simulation and the cluster tests supply the connections: nothing here uses a socket or a clock.

mod checker;
mod forms;
mod generator;
mod graph;
mod history;
mod requests;
#[cfg(test)]
mod tests;

pub use forms::Form;
pub use generator::{Generator, Next};
pub use history::{History, Lists, Moment, Operation};
pub use requests::{Command, Connection, Reply};

/// The error describes a violation.
type Verdict<T = ()> = Result<T, String>;
