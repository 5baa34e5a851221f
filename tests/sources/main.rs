//! Checks of the repository's own text.

mod features;
mod invariants;
mod language;
mod layers;
mod links;
mod messages;
