//! A worker pool with a database: counts the words of files into the sorted set `words` of Redis or
//! kvserver. The workers share a few connections through r2d2, which also has adapters for
//! PostgreSQL, MySQL and SQLite.
//!
//! `find . -name '*.rs' | cargo run --bin worker_pool -- redis://127.0.0.1:7379`

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Context, Result, ensure};
use redis::Commands;
use squall::GroupBuilder;

const WORKERS: usize = 200;
const CONNECTIONS: u32 = 16;

fn count_words(path: &str, pool: &r2d2::Pool<redis::Client>) -> Result<()> {
    let text = std::fs::read_to_string(path)?.to_lowercase();
    let mut counts = HashMap::<&str, u64>::new();
    for word in text.split(|c: char| !c.is_alphabetic()).filter(|word| !word.is_empty()) {
        *counts.entry(word).or_default() += 1;
    }
    if counts.is_empty() {
        return Ok(());
    }
    let mut transaction = redis::pipe();
    for (word, count) in counts {
        transaction.zincr("words", word, count);
    }
    // The waits for a free connection and for the reply suspend only this fiber.
    Ok(transaction.atomic().exec(&mut *pool.get()?)?)
}

fn main() -> Result<()> {
    let url = std::env::args().nth(1).context("usage: worker_pool URL <LIST_OF_FILES")?;
    let pool = r2d2::Pool::builder().max_size(CONNECTIONS).build(redis::Client::open(url)?)?;
    let failed = AtomicUsize::new(0);
    GroupBuilder::new().limit(WORKERS).run(|workers| {
        let (pool, failed) = (&pool, &failed);
        for path in std::io::stdin().lines() {
            let path = path?;
            // Waits at the limit, so the input is read no faster than the database accepts it.
            workers.spawn(move || {
                if let Err(error) = count_words(&path, pool) {
                    eprintln!("{path}: {error}");
                    failed.fetch_add(1, Ordering::Relaxed);
                }
                Ok(())
            });
        }
        anyhow::Ok(())
    })?;
    let top: Vec<(String, u64)> = pool.get()?.zrevrange_withscores("words", 0, 9)?;
    top.iter().for_each(|(word, count)| println!("{count} {word}"));
    let failed = failed.into_inner();
    ensure!(failed == 0, "{failed} files failed");
    Ok(())
}
