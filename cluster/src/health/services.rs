//! Decides whether another gateway can still reach the services that this one has lost.
//!
//! The obvious rule is to withdraw while the own checks fail and another gateway's pass. It fails
//! when a shared API goes down, because gateways notice that at different times, and each would
//! first withdraw in favour of one that has not noticed yet. A gateway therefore needs a check that
//! passed elsewhere *after* its own checks had begun to fail.
//!
//! Only ages are exchanged, so the clocks need not agree. Standalone gateways accept no
//! connections, so every gateway sends its checks to the nodes, which answer for all of them.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use futures_util::future::join_all;

use super::traffic::{OFFER_TTL, TIMEOUT};
use crate::router::Router;
use crate::transport::rpc::{NO_SHARD, Opcode};
use crate::transport::{Reply, Request};
use crate::types::NodeId;
use crate::{clock, codec};

/// A shorter outage is over before a load balancer has moved the traffic.
const OUTAGE_MIN: Duration = Duration::from_secs(2);

/// A check looks more recent than it is by the time that it spent on the way to a node.
const DELIVERY_MARGIN: Duration = Duration::from_millis(500);

/// Each service of a gateway, and how many milliseconds ago its latest successful check began.
pub(crate) type Passes = BTreeMap<String, Option<u32>>;

/// The health checks of one gateway.
#[derive(Clone, Debug, Default)]
pub struct ServiceChecks {
    /// Each service, with the age of its latest successful check if it could take more traffic.
    pub passed: BTreeMap<String, Option<Duration>>,
    /// For how long every service has failed its checks.
    pub outage: Option<Duration>,
}

/// What this process knows of the gateways' checks, and its own verdict.
#[derive(Default)]
pub(crate) struct Services(Mutex<State>);

#[derive(Default)]
struct State {
    gateways: BTreeMap<NodeId, (Passes, Instant)>,
    is_outdone: bool,
}

impl Services {
    /// Whether the latest comparison found a gateway that reaches what this one has lost.
    pub(crate) fn is_outdone(&self) -> bool {
        self.lock().is_outdone
    }

    /// Publishes `own`, and compares it with the checks of the other gateways.
    pub(crate) async fn compare(&self, own: ServiceChecks, router: &Router) {
        let millis = |age: Duration| u32::try_from(age.as_millis()).ok();
        let passes = own.passed.into_iter().map(|(name, age)| (name, age.and_then(millis)));
        let passes = Passes::from_iter(passes);
        let body = codec::encode(codec::SERVICE_PASSES, &passes).into();
        let request = Request { kind: Opcode::Services.into(), shard: NO_SHARD, body };

        let local = self.lock().exchange(router.own(), passes, clock::now());
        // Traffic returns without waiting for a silent node.
        self.lock().is_outdone &= own.outage.is_some();

        let members = router.members(&router.metadata());
        let peers = members.iter().map(|(peer, _)| peer.id).filter(|id| *id != router.own());
        let calls = peers.map(|node| router.transport().call(node, request.clone(), TIMEOUT));
        // A node of an earlier release refuses the call.
        let responses = join_all(calls).await.into_iter().flatten();
        let ages = responses
            .filter_map(|body| codec::decode::<Option<u32>>(codec::SERVICE_PASS, &body).ok()?);

        let latest = ages.chain(local).min();
        self.lock().is_outdone =
            own.outage.zip(latest).is_some_and(|(outage, age)| passed_during(outage, age));
    }

    /// Serves [`Opcode::Services`].
    pub(crate) fn serve(&self, from: NodeId, body: &[u8], reply: Reply) {
        let Ok(passes) = codec::decode(codec::SERVICE_PASSES, body) else { return reply.refuse() };
        let age = self.lock().exchange(from, passes, clock::now());
        reply.send(codec::encode(codec::SERVICE_PASS, &age).into());
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// Keeps the checks of `caller`. Returns the age of the latest pass of one of its services, at
    /// another gateway that has them all.
    fn exchange(&mut self, caller: NodeId, own: Passes, now: Instant) -> Option<u32> {
        self.gateways.retain(|gateway, (_, received)| {
            *gateway != caller && now.saturating_duration_since(*received) <= OFFER_TTL
        });

        let latest_pass = |(other, received): &(Passes, Instant)| {
            let ages: Option<Vec<_>> = own.keys().map(|name| other.get(name).copied()).collect();
            let age = ages?.into_iter().flatten().min()?;
            Some(age.saturating_add(now.saturating_duration_since(*received).as_millis() as u32))
        };
        let age = self.gateways.values().filter_map(latest_pass).min();

        self.gateways.insert(caller, (own, now));
        age
    }
}

/// Whether a check that began `age_ms` ago shows that an outage is not everywhere.
fn passed_during(outage: Duration, age_ms: u32) -> bool {
    outage >= OUTAGE_MIN && Duration::from_millis(age_ms.into()) + DELIVERY_MARGIN <= outage
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passes(services: &[(&str, Option<u32>)]) -> Passes {
        services.iter().map(|(name, age)| ((*name).to_owned(), *age)).collect()
    }

    /// What a node tells a gateway that has lost `a` and `b`, `delay` after it heard of `other`.
    fn response(other: &[(&str, Option<u32>)], delay: Duration) -> Option<u32> {
        let mut state = State::default();
        let start = Instant::now();
        state.exchange(NodeId(1), passes(other), start);
        state.exchange(NodeId(2), passes(&[("a", None), ("b", None)]), start + delay)
    }

    #[test]
    fn other_gateway_needs_every_service_and_a_pass_of_one() {
        let response = |other| response(other, Duration::from_millis(100));
        assert_eq!(response(&[("a", Some(700)), ("b", Some(300))]), Some(400));
        assert_eq!(response(&[("a", None), ("b", Some(300)), ("c", None)]), Some(400));
        assert_eq!(response(&[("a", Some(300))]), None);
        assert_eq!(response(&[("a", None), ("b", None), ("c", Some(300))]), None);
    }

    #[test]
    fn silent_gateway_and_the_caller_itself_do_not_count() {
        let both = [("a", Some(0)), ("b", Some(0))];
        assert_eq!(response(&both, OFFER_TTL + Duration::from_millis(1)), None);

        let mut state = State::default();
        for _ in 0..2 {
            assert_eq!(state.exchange(NodeId(1), passes(&both), Instant::now()), None);
        }
    }

    #[test]
    fn only_a_pass_after_the_start_of_a_lasting_outage_counts() {
        assert!(passed_during(Duration::from_secs(2), 1000));
        assert!(!passed_during(Duration::from_secs(2), 2100), "it has not noticed yet");
        assert!(!passed_during(Duration::from_secs(1), 0), "the replica may be flapping");
    }
}
