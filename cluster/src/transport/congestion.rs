//! Adapts the kernel's side of each connection to its link, and counts the link's lost packets.
//!
//! CUBIC takes every loss for congestion: at 1% and 80 ms, it carries about 200 kB/s. BBR does not,
//! but it spreads a burst over much of a round trip. A connection therefore uses BBR only while it
//! loses packets. With either, `flight` keeps a full link's buffer short.

#[cfg(target_os = "linux")]
mod flight;
#[cfg(target_os = "linux")]
mod tcp_info;
#[cfg(target_os = "linux")]
mod tuner;

use std::convert::Infallible;
use std::sync::Mutex;

#[cfg(target_os = "linux")]
use self::tuner::run;
use super::Delivery;
use super::connection::Connection;

/// Tunes a connection until the future is dropped, and adds its packets to `delivery`.
/// `is_distant` decides where the kernel reports nothing about its connections.
pub(super) async fn tune(
    stream: &Connection,
    is_distant: bool,
    delivery: &Mutex<Delivery>,
) -> Infallible {
    run(stream, is_distant, delivery).await;
    std::future::pending().await
}

#[cfg(not(target_os = "linux"))]
async fn run(_: &Connection, _: bool, _: &Mutex<Delivery>) {}
