//! A crawler that finds the broken links within your own site: a fiber per page, each with the
//! blocking HTTP client ureq. It does not read robots.txt.
//!
//! `cargo run --bin crawler -- http://127.0.0.1:8000/`

use std::collections::{HashSet, VecDeque};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ureq::Agent;
use url::Url;

const REQUESTS_MAX: usize = 64;
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the targets of a page's links, or of its redirect.
fn fetch(agent: &Agent, page: &Url) -> Result<Vec<Url>> {
    let mut response = agent.get(page.as_str()).call()?;
    if let Some(location) = response.headers().get("location") {
        return Ok(vec![page.join(location.to_str()?)?]);
    }
    if response.body().mime_type() != Some("text/html") {
        return Ok(Vec::new());
    }
    let html = response.body_mut().read_to_string()?;
    let document = tl::parse(&html, tl::ParserOptions::default())?;
    let links = document.nodes().iter().filter_map(|node| {
        let target = node.as_tag()?.attributes().get("href")??.as_utf8_str();
        page.join(&target.split('#').next()?.replace("&amp;", "&")).ok()
    });
    Ok(links.collect())
}

fn main() -> Result<()> {
    let start: Url = std::env::args().nth(1).context("usage: crawler URL")?.parse()?;
    // A redirect may leave the site, so it counts as a link.
    let agent: Agent = Agent::config_builder().max_redirects(0).build().into();
    let (mut seen, mut queue) = (HashSet::from([start.clone()]), VecDeque::from([start.clone()]));
    let (sender, results) = mpsc::channel();
    let (mut running, mut broken) = (0, 0);
    while running > 0 || !queue.is_empty() {
        for page in queue.drain(..queue.len().min(REQUESTS_MAX - running)) {
            let (agent, sender) = (agent.clone(), sender.clone());
            squall::spawn(move || {
                // One deadline for all the blocking calls inside the library.
                let links = squall::with_deadline(PAGE_TIMEOUT, || fetch(&agent, &page));
                let _ = sender.send((page, links));
            });
            running += 1;
        }
        match results.recv()? {
            (page, Ok(mut links)) => {
                println!("ok {page}");
                links.retain(|link| link.origin() == start.origin() && seen.insert(link.clone()));
                queue.extend(links);
            }
            (page, Err(error)) => {
                println!("broken {page}: {error}");
                broken += 1;
            }
        }
        running -= 1;
    }
    ensure!(broken == 0, "{broken} of {} pages are broken", seen.len());
    Ok(())
}
