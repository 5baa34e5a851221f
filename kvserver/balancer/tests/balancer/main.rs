//! Tests the balancer through its public functions, on small maps and on generated ones.

mod damaged;
mod executor;
mod generated;
mod judge;
mod maps;
mod optimum;
mod random;
mod rates;
mod rules;
