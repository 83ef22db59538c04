use super::*;
use crate::ReleaseEvidence;
use crate::journal::{JournalClaim, QUEUED_AFTER};

fn journaled(attempt: u8, seen: u64, now: Timestamp) -> Command {
    let (name, like) = (RecordName::from_bytes(vec![1]), done(Vec::new()));
    Command::Claim(Claim {
        journal: Some(Box::new(JournalClaim::new(&name, Millis::from_secs(86_400)))),
        name,
        naming: 0,
        keeps_attempts: true,
        caller_tag_bytes: 0,
        lookup_max_age: None,
        operation: None,
        holder: HolderId::of(b"tests", &[attempt]),
        seen: ShardPosition { epoch: 0, index: seen, time: now },
        print: like.print,
        search_terms: Vec::new(),
        provisional: false,
        quarantine: None,
        lease: like.lease,
        terms: like.terms,
        token: Token::new([attempt; 16]),
    })
}

fn apply(record: &mut Option<Record>, index: u64, now: Timestamp, command: &Command) -> Outcome {
    let next_fence = Fence::new(0, index);
    let context = Context { now, index, epoch: 0, next_fence, quarantine: None, claimable_from: 0 };
    let decision = decide(&context, record.as_ref(), command);
    if let RecordChange::Put(next) = decision.next {
        *record = Some(next);
    }
    decision.outcome
}

#[test]
fn abandoned_request_is_queued_and_resumed_only_by_an_admitted_claim() {
    let (record, name) = (&mut None, RecordName::from_bytes(vec![1]));
    let (expire, queued_at) = (Command::Expire { name: name.clone() }, NOW.plus(QUEUED_AFTER));
    apply(record, 1, NOW, &journaled(1, 0, NOW));
    for (index, since) in [(2, None), (3, Some(queued_at))] {
        let due = record.as_ref().unwrap().due_at().unwrap();
        assert!(due <= queued_at.following().unwrap());
        assert_eq!(apply(record, index, due, &expire), Outcome::Expired);
        assert_eq!(record.as_ref().unwrap().indeterminate_since(), since);
    }

    let now = NOW.plus(Millis::from_secs(30 * 86_400));
    for index in [4, 5] {
        assert_eq!(apply(record, index, now, &journaled(2, 3, now)), Outcome::Superseded);
    }
    let granted = apply(record, 6, now, &journaled(2, 4, now));
    let Outcome::Granted { grant, journal: Some(journal), .. } = granted else { panic!() };
    assert_eq!((journal.since, journal.is_continued), (NOW, true));

    // After an unused grant, the request keeps its age, and a delayed copy takes nothing.
    assert_eq!(
        apply(
            record,
            7,
            now,
            &Command::Release { name, grant, evidence: ReleaseEvidence::NotSent }
        ),
        Outcome::Released
    );
    for index in [8, 9] {
        assert_eq!(apply(record, index, now, &journaled(2, 6, now)), Outcome::Superseded);
        assert_eq!(record.as_ref().unwrap().indeterminate_since(), Some(queued_at));
    }
}
