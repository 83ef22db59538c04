//! The process has a limit of 256 MiB, and its requests have reserved 100 MiB.

use std::future::pending;

use futures_util::FutureExt;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::*;
use crate::admission::shares::Share;
use crate::admission::{Meter, Rivals};

const MIB: u64 = 1 << 20;
const PLENTIFUL: u64 = 40 * MIB;
const SHORT: u64 = 200 * MIB;
const FULL: u64 = 240 * MIB;

fn intake(used: u64) -> (Arc<Intake>, Share) {
    let bodies = FairShares::new(140 << 20);
    let mut reserved = bodies.share(None);
    reserved.grow(100 << 20, 0).unwrap();

    let intake = Intake::new(Headroom::new(256 * MIB, true, Meter::new(None)), bodies);
    intake.headroom.meter.pretend(used);
    (intake, reserved)
}

fn reader(intake: &Arc<Intake>, length: Option<u64>, is_money: bool) -> BodyReader {
    let holder = Holder::new(&"app".into(), "", "", is_money, Rivals::default());
    intake.reader(Some(&holder), length, MIB, |_| Instant::now() + Duration::from_secs(10))
}

/// Reads a body, takes a second to store it, and returns the seconds that it has waited.
async fn store(intake: &Arc<Intake>, length: u64, is_money: bool) -> Result<u64, NoTurn> {
    let mut reader = reader(intake, Some(length), is_money);
    let waited = reader.wait(0).await?;
    let _turn = reader.finish(length).await?;
    sleep(Duration::from_secs(1)).await;
    Ok(waited.as_secs())
}

#[tokio::test(start_paused = true)]
async fn nothing_waits_while_memory_is_plentiful() {
    let (intake, _reserved) = intake(PLENTIFUL);
    let waits = join_all((0..400).map(|_| store(&intake, 60_000, false))).await;
    assert!(waits.iter().all(|wait| *wait == Ok(0)));
}

#[tokio::test(start_paused = true)]
async fn bodies_that_exceed_the_window_pass_singly_and_payments_first() {
    let (intake, _reserved) = intake(SHORT);
    let bodies = [false, false, false, true].map(|is_money| store(&intake, 2 * MIB, is_money));
    assert_eq!(join_all(bodies).await, [0, 2, 3, 1].map(Ok));
}

#[tokio::test(start_paused = true)]
async fn deadline_releases_no_waiter_beyond_the_window() {
    let (intake, _reserved) = intake(SHORT);
    let waits = join_all((0..25).map(|_| store(&intake, MIB, false))).await;
    assert!((10..=11).contains(&waits.iter().flatten().count()), "{waits:?}");

    let state = intake.lock();
    assert_eq!((state.in_transit, state.waiters.len()), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn paused_body_holds_up_no_other_and_still_finishes() {
    let (intake, _reserved) = intake(SHORT);
    let mut paused = reader(&intake, Some(MIB), false);
    paused.wait(0).await.unwrap();
    tokio::select! {
        () = paused.read(pending()) => unreachable!(),
        waited = store(&intake, MIB, false) => assert_eq!(waited, Ok(0)),
    }

    paused.wait(17_000).await.unwrap();
    assert_eq!(intake.lock().in_transit, 0);
    assert_eq!(paused.finish(MIB).await.unwrap().unwrap().bytes, MIB);
}

#[tokio::test(start_paused = true)]
async fn body_of_unknown_length_keeps_only_what_it_needs() {
    let (intake, _reserved) = intake(SHORT);
    let mut chunked = reader(&intake, None, false);
    chunked.wait(0).await.unwrap();
    assert_eq!(intake.lock().in_transit, FIRST_TURN_BYTES);
    chunked.wait(70_000).await.unwrap();
    assert_eq!(intake.lock().in_transit, MIB);
    let _turn = chunked.finish(80_000).await;
    assert_eq!(intake.lock().in_transit, 80_000);
}

#[tokio::test(start_paused = true)]
async fn full_process_reads_only_small_bodies_until_memory_is_freed() {
    let (intake, _reserved) = intake(FULL);
    assert_eq!(store(&intake, 2000, false).await, Ok(0));
    assert!(store(&intake, 60_000, true).now_or_never().is_none());

    let freed = sleep(Duration::from_secs(3)).map(|()| intake.headroom.meter.pretend(PLENTIFUL));
    assert_eq!(tokio::join!(store(&intake, 60_000, false), freed).0, Ok(3));
}
