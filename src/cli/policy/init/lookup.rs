//! The `reconcile` table that `policy init --lookup` writes.

use crate::config::Route;

const TABLE: &str = r#"
# oncegate asks your API about each blocked payment, so that no operator has to.
[operation.reconcile]
# This route must ask your payment provider. After a crash, your database may lack a charge.
url = URL
# To keep that route private, have oncegate send a token from its reconciler.secrets_dir.
# headers = { Authorization = "Bearer {secret:lookup-token}" }
# The answer if the order has been charged, and all its work is done.
found = { "/paid" = true }
# The answer if the order has no charge, not even a pending one. Any other answer decides nothing.
not_found = { "/paid" = false }
# How long your provider may take to show a charge. After that, three misses release the key.
release_after = "1m"
# How long your provider is sure to show a charge. After a restore, it must exceed the backup's age.
max_age = "30d"
# If no two orders have the same number, even those of different users, and each is paid at most
# once, remove the # below. A charge then completes the blocked key. Otherwise the charge may be
# that of another request, and the key waits for an operator.
# unique = true
"#;

/// Without placeholders, `url` gets a query with the `references` and the `route`'s parameters.
pub(super) fn table(url: &str, route: &str, references: &[String]) -> String {
    let route = Route::parse(route).ok();
    let parameters = route.iter().flat_map(Route::segment_parameters);
    let parameters = parameters.map(|parameter| format!("path:{}", parameter.name));
    let fields = Vec::from_iter(references.iter().cloned().chain(parameters));
    let pairs = Vec::from_iter(fields.iter().map(|it| format!("{}={{{it}}}", query_name(it))));

    let url = match url.contains('?') {
        _ if url.contains('{') || pairs.is_empty() => url.to_owned(),
        true if url.ends_with('=') => {
            let others = String::from_iter(pairs[1..].iter().map(|pair| format!("&{pair}")));
            format!("{url}{{{}}}{others}", fields[0])
        }
        true => format!("{url}&{}", pairs.join("&")),
        false => format!("{url}?{}", pairs.join("&")),
    };
    TABLE.replace("URL", &super::string(&url))
}

/// `/order/id` and `form:order_id` both become `order_id`.
fn query_name(field: &str) -> String {
    let name = field.strip_prefix('/').or(field.split_once(':').map(|(_, name)| name));
    let name = name.unwrap_or(field).replace('/', "_");
    form_urlencoded::byte_serialize(name.as_bytes()).collect()
}
