//! Tests of the core through its public interface.

mod fuzz;
mod members;
mod network;
mod paper;
mod transcripts;
