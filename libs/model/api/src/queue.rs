//! Apps with instances that wait for an agent (marathon.md section 1.7).

use base::time::Timestamp;
use serde_json::Value;
use spec::App;

use crate::{Keyword, PortRange, StandingInfo};

described_objects! {
    /// The apps with instances that wait.
    #[schemars(rename = "Queue")]
    pub struct QueueList<A: Default = Value> {
        #[schemars(with = "Vec<QueueItem>")]
        pub queue: Vec<QueueItem<A>>,
    }

    /// An app with instances that wait.
    pub struct QueueItem<A = Value> {
        /// Tasks that wait.
        pub count: usize,
        pub role: String,
        pub delay: QueueDelay,
        pub since: Timestamp,
        pub processed_offers_summary: OffersSummary,
        /// Agents that do not fit, with the reasons.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub last_unused_offers: Option<Vec<UnusedOffer>>,
        /// Absent if there is `pod`.
        #[schemars(with = "Option<App>", skip_serializing_if = "Option::is_none")]
        pub app: A,
        /// The definition of a pod. With `extensions=true` that counts as an app.
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schemars(extend("allOf" = [spec::validation::field::reference("Pod")]))]
        pub pod: Option<Value>,
        /// Extension: why the tasks wait.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub reason: Option<String>,
        /// Extension: tasks that wait for a lost or silent agent, or for the disk or Docker of one. `count` leaves them out.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub unreachable: Option<usize>,
        /// Extension: tasks of `count` that an agent has and has not confirmed yet.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub unconfirmed: Option<u32>,
        /// Extension: its place in the queue, if it waits for resources.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub standing: Option<StandingInfo>,
    }

    /// The pause after a failure.
    #[schemars(inline)]
    pub struct QueueDelay {
        pub time_left_seconds: u64,
        /// Whether there is no pause.
        pub overdue: bool,
    }

    /// What became of the agents that were considered.
    #[schemars(inline)]
    pub struct OffersSummary {
        /// Agents that were considered.
        pub processed_offers_count: u64,
        /// Agents that did not fit.
        pub unused_offers_count: u64,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub last_unused_offer_at: Option<Timestamp>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub last_used_offer_at: Option<Timestamp>,
        /// Of the last attempt.
        pub reject_summary_last_offers: Vec<Rejects>,
        /// Of all attempts.
        pub reject_summary_launch_attempt: Vec<Rejects>,
    }

    /// The agents that lacked one thing.
    pub struct Rejects {
        /// What they lacked, such as `InsufficientCpus`.
        pub reason: Keyword,
        /// Agents that lacked it.
        pub declined: u64,
        /// Agents that had everything before it.
        pub processed: u64,
    }

    /// An agent that does not fit.
    pub struct UnusedOffer {
        pub offer: Offer,
        pub reason: Vec<Keyword>,
        pub timestamp: Timestamp,
        /// With `embed=lastUnusedOffers.detail`: what it lacked, in words.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub detail: Option<String>,
    }

    /// The free resources of an agent, as the offer that Mesos would have made.
    pub struct Offer {
        pub id: String,
        pub hostname: String,
        pub agent_id: String,
        pub resources: Vec<OfferedResource>,
        pub attributes: Vec<OfferedAttribute>,
    }

    /// An amount or, for ports, their ranges.
    #[schemars(inline)]
    pub struct OfferedResource {
        pub name: Keyword,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub scalar: Option<f64>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub ranges: Option<Vec<PortRange>>,
        pub role: String,
    }

    /// An attribute of an agent.
    #[schemars(inline)]
    pub struct OfferedAttribute {
        pub name: String,
        pub text: String,
    }
}
