//! Waiting for a late response beyond the lease.

use super::Life;
use super::life::{BEGUN, LEASE, MAX_EXECUTION, leader_time, response};
use crate::command::{Command, Outcome};
use crate::execution::{Action, ClientResponse, Disposition, Failure, Upstream};
use crate::time::Millis;

const SPAN: u64 = 600_000;
const RECORDED: Outcome = Outcome::Unknown { takeover: false };

impl Life {
    /// An execution that has just timed out. Its client has left, and `Listen` is in flight.
    fn timed_out() -> Self {
        let mut life = Self::sent(1);
        life.execution.keep_listening(Millis::new(SPAN));
        loop {
            life.sleep();
            if life.now == BEGUN + MAX_EXECUTION {
                life.listens_for(SPAN);
                return life;
            }
            if life.now == BEGUN + super::life::RESPONSE_TIMEOUT {
                life.responses(ClientResponse::OutcomePending);
            } else {
                life.renews();
                life.reply(Outcome::Renewed { lease_until: leader_time(life.now + LEASE) });
            }
        }
    }

    fn listens_for(&mut self, expected: u64) {
        let command = self.submits();
        assert!(
            matches!(command, Command::Listen { span, .. } if span.get() == expected),
            "{command:?}"
        );
    }
}

#[test]
fn response_completes_the_key_minutes_after_the_timeout() {
    let mut life = Life::timed_out();
    assert!(!life.execution.is_listening());
    life.reply(RECORDED);
    while life.now < BEGUN + SPAN / 2 {
        life.sleep();
        life.listens_for(SPAN);
        life.reply(RECORDED);
    }
    assert!(life.execution.is_listening());

    life.on_response(201, Disposition::Store(response(201)));
    life.completes();
    life.fail(Failure::Indefinite);
    life.sleep();
    life.completes();
    life.reply(Outcome::Completed);
    life.ends();
}

#[test]
fn connection_is_closed_at_the_recorded_deadline() {
    let mut life = Life::timed_out();
    life.reply(RECORDED);
    life.sleep();
    while life.now < BEGUN + SPAN {
        life.listens_for(SPAN);
        life.reply(RECORDED);
        life.sleep();
    }
    assert_eq!(life.now, BEGUN + SPAN);
    assert_eq!(life.next(), Action::CloseUpstream);
    life.ends();
}

#[test]
fn without_an_acknowledgement_the_connection_ends_with_the_lease() {
    let mut life = Life::timed_out();
    life.sleep();
    assert!(life.now <= BEGUN + MAX_EXECUTION + LEASE);
    assert_eq!(life.next(), Action::CloseUpstream);

    // The unknown outcome itself is still reported until the shard has it.
    life.fail(Failure::Indefinite);
    life.sleep();
    life.listens_for(SPAN);
    life.reply(RECORDED);
    life.ends();
}

#[test]
fn an_acknowledgement_lasts_for_one_usual_drain_period() {
    let mut life = Life::timed_out();
    life.reply(RECORDED);
    life.sleep();
    life.listens_for(SPAN);
    life.sleep();
    assert_eq!(life.now, BEGUN + 2 * MAX_EXECUTION + LEASE);
    assert_eq!(life.next(), Action::CloseUpstream);
    life.fail(Failure::Indefinite);
    life.ends();
}

#[test]
fn only_the_handlers_own_response_shortens_the_deadline() {
    let error = |status| Upstream::Answered { status, disposition: Disposition::Unknown };
    for (news, has_ended) in [(error(500), true), (error(504), false), (Upstream::Broken, false)] {
        let mut life = Life::timed_out();
        life.reply(RECORDED);
        life.at(BEGUN + 80_000).upstream(news);
        if has_ended {
            life.listens_for(80_000);
            assert!(!life.execution.is_listening());
            life.reply(RECORDED);
        }
        life.ends();
    }
}

#[test]
fn a_decided_key_ends_the_wait() {
    let mut life = Life::timed_out();
    life.reply(RECORDED);
    life.sleep();
    life.listens_for(SPAN);
    life.reply(Outcome::Stale { record: None });
    assert_eq!(life.next(), Action::CloseUpstream);
    life.ends();
}
