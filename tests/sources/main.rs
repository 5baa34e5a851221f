//! Checks of the repository's own text.

mod invariants;
mod language;
mod layers;
mod links;
mod messages;
