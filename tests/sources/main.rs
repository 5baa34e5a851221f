//! Checks of the repository's own text.

mod invariants;
mod language;
mod links;
mod messages;
