//! Tests of the choice of sources, on a virtual clock.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use super::*;

#[tokio::test(start_paused = true)]
async fn a_tree_reaches_fifty_agents_in_three_rounds_and_mostly_not_from_its_holders() {
    let pool = SourcePool::default();
    let holders = [AgentId::new("h1"), AgentId::new("h2")];
    let read = async |number: u32| {
        let slot = pool.acquire(&holders, |_| true).await.unwrap();
        sleep(Duration::from_secs(1)).await;
        let is_from_holder = holders.contains(&slot.source);
        slot.succeeded(&AgentId::new(number.to_string().as_str()));
        usize::from(is_from_holder)
    };
    let begun = Instant::now();
    let from_holders: usize = join_all((0..50).map(read)).await.into_iter().sum();
    assert_eq!(begun.elapsed().as_secs(), 3);
    assert!(from_holders <= 12, "{from_holders}");
}

#[tokio::test]
async fn a_cache_serves_without_holders_until_it_fails() {
    let pool = SourcePool::default();
    pool.acquire(&[AgentId::new("holder")], |_| true).await.unwrap().succeeded(&AgentId::new("cache"));
    assert!(pool.acquire(&[], |_| false).await.is_none());
    pool.acquire(&[], |_| true).await.unwrap().failed();
    assert!(pool.acquire(&[], |_| true).await.is_none());
}
