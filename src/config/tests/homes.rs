//! Tests for tenant homes.

use std::path::Path;

use super::*;

const HOMES: &str = "homes = [{ name = \"eu\", shards = 8, prefer = \"eu-west\" }, \
                     { name = \"us\", shards = 4, prefer = \"us-east\" }]\n";

fn tenant(more: &str) -> String {
    format!("[[tenant]]\nname = \"acme\"\ncredentials = []\n{more}\n")
}

#[test]
fn only_the_tenants_that_name_a_home_have_one() {
    let policy = policy(&format!("{HOMES}{}", tenant("home = \"us\""))).unwrap();
    assert_eq!(policy.home_of("acme"), Some("us"));
    assert_eq!(policy.home_of("other"), None);
}

#[test]
fn homes_are_distinct_and_tenants_must_name_an_existing_one() {
    let home = |more: &str| format!("homes = [{{ name = \"eu\", {more} }}]\n");
    assert_refused(&home("shards = 8"), "missing");
    assert_refused(&home("shards = 0, prefer = \"x\""), "out-of-range");
    assert_refused(&home("shards = 8, prefer = \"\""), "wrong-value");
    assert_refused(&HOMES.replace("us\"", "eu\""), "duplicate");
    assert_refused(&HOMES.replace("4", "4090"), "home-shards");
    assert_refused(&format!("{HOMES}{}", tenant("home = \"ap\"")), "unknown-home");
    assert_refused(&tenant("home = \"eu\""), "unknown-home");
}

#[test]
fn homes_need_a_bounded_shard_count_and_nodes_in_their_region() {
    let large = policy(&HOMES.replace("4", "4000")).unwrap();
    let (policy, file) = (policy(HOMES).unwrap(), Path::new("policy.toml"));
    assert_eq!(policy.fits(file, 13, ["eu-west", "us-east"]), Ok(vec![]));
    let warned = policy.fits(file, 13, ["eu-west"]).unwrap();
    assert_eq!((warned.len(), warned[0].rule), (1, "unknown-region"));
    assert_eq!(warned[0].severity, Severity::Warning);
    for shards in [1, 11, 12] {
        assert_eq!(policy.fits(file, shards, ["eu-west", "us-east"]), Ok(vec![]));
    }
    assert_eq!(large.fits(file, 100, []).unwrap_err().findings[0].rule, "home-shards");
    let first = policy.first_homes();
    let has = |shard: u16| [first[0].has(shard), first[1].has(shard)];
    assert_eq!(
        [0, 7, 8, 11, 12].map(has),
        [[true, false], [true, false], [false, true], [false, true], [false, false]]
    );
}

#[test]
fn only_the_region_that_a_home_prefers_may_change() {
    let (file, there) = (Path::new("policy.toml"), policy(HOMES).unwrap().first_homes());
    let keeps = |text: &str| policy(text).unwrap().keeps_homes(file, &there).is_ok();
    assert!(keeps(&HOMES.replace("eu-west", "eu-north")));
    assert!(!keeps(&HOMES.replace("4", "5")) && !keeps(&HOMES.replace("\"us\"", "\"ap\"")));
    assert!(!keeps(""));
    assert!(policy("").unwrap().keeps_homes(file, &[]).is_ok());
}

#[test]
fn survive_defaults_to_region() {
    use cluster::meta::Survive;

    let with = |value: &str| HOMES.replace("shards = 8", &format!("shards = 8, survive = {value}"));
    let mut confined = policy(&with("\"zone\"")).unwrap();
    assert_eq!([0, 1].map(|home| confined.homes[home].survive), [Survive::Zone, Survive::Region]);
    assert_refused(&with("\"rack\""), "wrong-value");

    confined.place_homes(&policy(&HOMES.replace("eu-west", "moon")).unwrap().home_placements());
    assert_eq!((confined.homes[0].survive, &*confined.homes[0].prefer), (Survive::Region, "moon"));
}
