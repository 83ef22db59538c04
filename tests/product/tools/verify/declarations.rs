//! What a policy takes for granted about the API.

use futures_util::future::join_all;

use super::{AUTH, PAY, Shop};
use crate::support::run;

#[test]
fn unique_order_must_be_paid_once_under_two_keys() {
    const NAME: &str = "one order under two keys";
    let lookup = "references = ['/order']\n[operation.reconcile]\n\
                  url = 'http://ADDRESS/?{/order}'\nfound = { '/paid' = true }\nunique = true";
    run(async {
        let verify =
            async |body| Shop::start(&[AUTH, PAY, lookup]).await.verify(&["--body", body]).await;
        let (careless, careful) =
            tokio::join!(verify(r#"{"order":"{id}"}"#), verify(r#"{"order":"{id}","unique":1}"#));
        careless.passed(false).has(NAME, "ran twice", "Make the handler refuse");
        careful.passed(true).has(NAME, "ran once", "");
    });
}

#[test]
fn refusal_of_a_bad_credential_must_release_its_key() {
    let cases = [
        ("Authorization: Bearer valid-secret", 401, "accepted", ""),
        ("Authorization: Bearer valid-secret", 400, "failed only with a key", "Answer with 401"),
        ("Authorization: Bearer valid-secret", 500, "failed only with a key", "Answer with 401"),
        ("Cookie: theme=dark; sid=valid-secret", 302, "failed only with a key", "\"302\" = "),
    ];
    run(async {
        join_all(cases.map(async |(credential, status, verdict, advice)| {
            let from = "from = ['header:Authorization', 'cookie:sid']\n";
            let shop = Shop::start(&[AUTH, from, PAY]).await;
            let refusal = format!("Refuse-With: {status}");
            let report = shop.verify(&["-H", credential, "-H", &refusal]).await;
            report.passed(true).has("retry after a bad credential", verdict, advice);
        }))
        .await;
    });
}
