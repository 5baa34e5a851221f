//! Tests that run the server inside the test process. They are separate from `cluster/`, whose
//! threads change their network namespace and could take the shared workers with them.

mod nodes;
mod own_backend;
mod resp_connection;
mod transcripts;
