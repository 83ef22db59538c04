use std::path::Path;

use super::*;
use crate::config::Policy;

const BY_PATH: &str = "service = [{ name = 'eu', path = '/eu' }]\n";
const BY_HOST: &str = "service = [{ name = 'eu', hosts = 'eu.test' }]\n";

fn operation(name: &str, path: &str, lines: &str) -> String {
    format!("[[operation]]\nname = '{name}'\nmatch = 'POST {path}'\n{lines}\n")
}

fn unnamed(path: &str) -> String {
    format!("[[operation]]\nmatch = 'POST {path}'\n")
}

fn warnings(before: &str, after: &str) -> Vec<Warning> {
    let [old, new] =
        [before, after].map(|it| ClusterPolicy::from(Policy::parse(Path::new(""), it).unwrap().0));
    PolicyChange { old: &old, new: &new }.worker_warnings()
}

#[test]
fn apparent_rename_is_warned_of_until_the_advised_line_is_added() {
    let payouts = operation("payouts", "/eu/pay", "");
    let in_service = operation("payouts", "/eu/pay", "service = 'eu'");
    let transfers = |path| operation("transfers", path, "");
    let moved = |services: &str| services.replace("'eu'", "'emea'");
    for (before, after) in [
        (payouts.clone(), transfers("/eu/pay")),
        (payouts.clone(), transfers("/transfers")),
        (payouts.clone(), unnamed("/eu/pay")),
        (payouts.clone(), format!("protect = 'listed'\n{}", transfers("/eu/pay"))),
        // Merged into another operation, by an alias or by a wider route.
        (payouts.clone() + &transfers("/b"), transfers("/b") + "aliases = ['POST /eu/pay']\n"),
        (payouts.clone() + &transfers("/eu/{kind}"), transfers("/eu/{kind}")),
        // Its service changes.
        (payouts.clone(), BY_PATH.to_owned() + &payouts),
        (payouts.clone(), BY_HOST.to_owned() + &in_service),
        (unnamed("/pay"), BY_HOST.to_owned() + &unnamed("/pay") + "service = 'eu'\n"),
        (BY_PATH.to_owned() + &in_service, payouts.clone()),
        (BY_PATH.to_owned() + &in_service, moved(&(BY_PATH.to_owned() + &in_service))),
        (BY_PATH.to_owned() + &payouts, moved(BY_PATH) + &payouts),
        (BY_HOST.to_owned() + &payouts, moved(BY_HOST) + &payouts),
    ] {
        let found = warnings(&before, &after);
        let [("operation-renamed", message)] = &found[..] else { panic!("{after}{found:?}") };

        let lines = message.rsplit_once(" has ").unwrap().1.replace(" and ", "\n");
        let advice = if message.contains("a copy of") { payouts.clone() + &lines } else { lines };
        assert_eq!(warnings(&before, &format!("{after}{advice}")), [], "{after}{advice}");
    }
}

#[test]
fn removal_without_an_evident_successor_names_none() {
    let other = operation("transfers", "/b", "");
    let mails = operation("mails", "/c", "");
    for (before, after) in [
        (operation("payouts", "/a", "money = true") + &other, other.clone()),
        (operation("payouts", "/a", ""), other.clone() + &mails),
    ] {
        let found = warnings(&before, &after);
        let [("operation-renamed", message)] = &found[..] else { panic!("{after}{found:?}") };
        assert!(message.contains("no longer listed") && !message.contains("mails"), "{message}");
    }
}

#[test]
fn change_that_no_declaration_can_bridge_is_warned_of() {
    let payouts = |lines| operation("payouts", "/pay/{kind}", lines);
    let scopes = |fields| format!("[defaults]\nscope_by = {fields}\n");
    let swapped = |a, b| operation("a", a, "") + &operation("b", b, "");
    for (before, after, rule) in [
        (payouts(""), payouts("") + &operation("eu", "/pay/eu", ""), "operation-split"),
        (
            payouts("aliases = ['POST /eu/{kind}']"),
            payouts("") + &operation("eu", "/eu/{kind}", ""),
            "operation-split",
        ),
        (swapped("/a", "/b"), swapped("/b", "/a"), "operation-split"),
        (payouts("scope_by = ['host']"), payouts("scope_by = ['path:kind']"), "key-fields-changed"),
        (scopes("['host', 'json:/a']"), scopes("['json:/a', 'host']"), "key-fields-changed"),
        (payouts("natural_key = ['/a']"), payouts("natural_key = ['/b']"), "key-fields-changed"),
        (payouts("natural_key = ['/a']"), payouts(""), "key-fields-changed"),
    ] {
        let found = warnings(&before, &after);
        assert!(!found.is_empty() && found.iter().all(|it| it.0 == rule), "{after}{found:?}");
    }
}

#[test]
fn change_that_keeps_one_record_for_a_job_is_not_warned_of() {
    let payouts = |lines| operation("payouts", "/pay", lines);
    let other = operation("refunds", "/refund", "");
    let catch_all = operation("all", "/{*rest}", "");
    for (before, after) in [
        (payouts(""), payouts("money = true\nscope = 'account'\nisolate = 'credential'")),
        (payouts(""), payouts("scope_by = ['host']")),
        (payouts(""), payouts("natural_key = ['/id']")),
        (payouts(""), payouts("protect = false")),
        (payouts(""), operation("payouts", "/v2/pay", "")),
        (payouts(""), payouts("") + &other),
        (payouts("natural_key = ['/id']") + &other, other.clone()),
        (payouts("former_names = ['old']"), payouts("")),
        (payouts("") + &other, operation("transfers", "/b", "former_names = ['payouts']")),
        (catch_all.clone(), catch_all.clone() + &other),
        (catch_all.clone() + &other, catch_all.clone()),
        (unnamed("/pay/{id}"), operation("payouts", "/pay/{id}", "")),
        (unnamed("/pay"), unnamed("/v2/pay")),
        (payouts(""), BY_PATH.to_owned() + &payouts("")),
        (payouts(""), BY_HOST.to_owned() + &payouts("")),
        (payouts(""), BY_HOST.to_owned() + &payouts("") + &payouts("service = 'eu'")),
        (BY_HOST.to_owned() + &payouts("service = 'eu'"), BY_HOST.to_owned() + &payouts("")),
    ] {
        assert_eq!(warnings(&before, &after), [], "{before}\n{after}");
    }
}
