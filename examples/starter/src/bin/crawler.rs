//! A crawler that finds the broken links within your own site: a fiber per page, each with the
//! blocking HTTP client ureq. It does not read robots.txt.
//!
//! `cargo run --bin crawler -- http://127.0.0.1:8000/`

use std::collections::HashSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use squall::GroupBuilder;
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
    let (mut seen, mut broken) = (HashSet::from([start.clone()]), 0);
    GroupBuilder::new().limit(REQUESTS_MAX).run(|group| {
        let (pages, agent) = (group.join_set(), &agent);
        let visit = |page: Url| {
            pages.spawn(move || {
                // One deadline for all the blocking calls inside the library.
                let links = squall::with_deadline(PAGE_TIMEOUT, || fetch(agent, &page));
                // A broken page is a value. As an error it would cancel the other requests.
                Ok((page, links))
            })
        };
        visit(start.clone());
        while let Some((page, links)) = pages.join_next()? {
            match links {
                Ok(mut links) => {
                    println!("ok {page}");
                    links.retain(|to| to.origin() == start.origin() && seen.insert(to.clone()));
                    links.into_iter().for_each(visit);
                }
                Err(error) => {
                    println!("broken {page}: {error}");
                    broken += 1;
                }
            }
        }
        anyhow::Ok(())
    })?;
    ensure!(broken == 0, "{broken} of {} pages are broken", seen.len());
    Ok(())
}
