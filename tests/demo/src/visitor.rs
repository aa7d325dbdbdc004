//! A visitor of the search engine, who looks its name up before every search.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, ensure};
use harness::{RestClient, dns_query};

/// The name of the app `/searchengine`, for its addresses with their ports.
pub const SERVICE: &str = "_searchengine._tcp.marathon.mesos";
/// A word that occurs in the corpus.
pub const QUERY: &str = "whale";
const PAUSE: Duration = Duration::from_millis(20);

pub struct Visitor {
    /// Like a resolver, the visitor asks the next one if one doesn't answer.
    pub name_servers: Vec<SocketAddr>,
}

/// A search that has found something.
pub struct Search {
    pub server: SocketAddr,
    pub matches: u64,
}

impl Visitor {
    /// Fails if the name or the word is not found.
    pub fn search(&self) -> anyhow::Result<Search> {
        let answer = self.name_servers.iter().find_map(|server| dns_query::service(*server, SERVICE).ok());
        let server = answer.with_context(|| format!("no master has answered for {SERVICE}"))?.addresses[0];

        let found = server.get(&format!("/search?q={QUERY}"))?;
        let matches = found["total"].as_u64().unwrap_or(0);
        ensure!(matches > 0, "the indexer has added no passage with {QUERY:?}");
        Ok(Search { server, matches })
    }

    /// Searches again and again while `work` runs, and returns the number of searches. Fails if one of them does.
    pub fn search_during(&self, work: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<u32> {
        let is_done = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let searching = scope.spawn(|| {
                let mut count = 0;
                while !is_done.load(Ordering::Relaxed) {
                    self.search().with_context(|| format!("a search has failed, after {count} good ones"))?;
                    count += 1;
                    std::thread::sleep(PAUSE);
                }
                Ok(count)
            });
            let worked = work();
            is_done.store(true, Ordering::Relaxed);
            let searched = searching.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            worked.and(searched)
        })
    }
}
