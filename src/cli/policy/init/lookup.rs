//! The `reconcile` table that `policy init --lookup` and `policy add-lookup` write.

use clap::error::ErrorKind;

use crate::config::Route;

const TABLE: &str = r#"
# oncegate asks your API about each blocked payment, so that no operator has to.
[operation.reconcile]
# This route must ask your payment provider. After a crash, your database may lack a charge.
# It must ask by ID or list the charges. A search index can lack a charge for an hour.
# {random} is new for each lookup, so that no cache answers in place of your route.
url = URL
# To keep that route private, have oncegate send a token from its reconciler.secrets_dir.
# headers = { Authorization = "Bearer {secret:lookup-token}" }
# The answer if the order has been charged, and all its work is done.
found = { "/paid" = true }
# The answer if the order has no charge, not even a pending one. Any other answer decides nothing.
not_found = { "/paid" = false, "/error" = { exists = false } }
# How long your provider may take to show a charge. After that, three misses release the key.
# After a restore, new payments wait for that long too.
release_after = DURATION
# How long your provider is sure to show a charge. After a restore, it must exceed the backup's age.
max_age = "30d"
# If no two orders have the same number, even those of different users, and your handler refuses a
# second payment of an order, declare that here. oncegate does not enforce it. A charge then
# completes the blocked key. Otherwise it may be another request's, and waits for an operator.
# unique = true
"#;

const NEEDS_RELEASE_AFTER: &str = "\
each --lookup needs its own --release-after, such as --release-after 5m. That is the longest time \
that your payment provider may take to show a charge. If it is too short, a customer pays twice. \
After a restore, new payments wait for that long. Your lookup must ask the provider by ID or by \
list, and never through a search index: Stripe's search, for example, can lag by an hour";

const RANDOM: &str = "{random}";

/// A `--lookup` with its `--release-after`.
#[derive(Debug)]
pub(in crate::cli::policy) struct Lookup {
    url: String,
    release_after: String,
}

impl Lookup {
    pub(in crate::cli::policy) fn new(url: String, release_after: String) -> Self {
        Self { url, release_after }
    }

    /// Pairs the values of the two flags in their order. Providers differ, so there is no default.
    pub(super) fn pair(urls: Vec<String>, waits: Vec<String>) -> Result<Vec<Self>, clap::Error> {
        if waits.len() < urls.len() {
            return Err(clap::Error::raw(ErrorKind::MissingRequiredArgument, NEEDS_RELEASE_AFTER));
        }
        if waits.len() > urls.len() {
            let message = "each --release-after belongs to one --lookup";
            return Err(clap::Error::raw(ErrorKind::ArgumentConflict, message));
        }
        let pairs = urls.into_iter().zip(waits);
        Ok(pairs.map(|(url, release_after)| Self::new(url, release_after)).collect())
    }

    pub(in crate::cli::policy) fn table(&self, route: &str, references: &[String]) -> String {
        let mut url = with_fields(&self.url, route, references);
        if !url.contains(RANDOM) {
            url = with_query(&url, &format!("nocache={RANDOM}"));
        }
        let table = TABLE.replace("DURATION", &super::string(&self.release_after));
        table.replacen("URL", &super::string(&url), 1)
    }
}

/// Adds the `references` and the `route`'s parameters, unless `url` has values of the request.
fn with_fields(url: &str, route: &str, references: &[String]) -> String {
    let route = Route::parse(route).ok();
    let parameters = route.iter().flat_map(Route::segment_parameters);
    let parameters = parameters.map(|parameter| format!("path:{}", parameter.name));
    let fields = Vec::from_iter(references.iter().cloned().chain(parameters));
    let names = Vec::from_iter(fields.iter().map(|field| query_name(field)));
    let pair = |(index, field): (usize, &String)| {
        let name = &names[index];
        // Most frameworks keep only one value of a repeated parameter.
        match names[..index].contains(name) {
            true => format!("{name}_{}={{{field}}}", index + 1),
            false => format!("{name}={{{field}}}"),
        }
    };
    let pairs = Vec::from_iter(fields.iter().enumerate().map(pair));

    if pairs.is_empty() || url.replace(RANDOM, "").contains('{') {
        url.to_owned()
    } else if url.contains('?') && url.ends_with('=') {
        let others = String::from_iter(pairs[1..].iter().map(|pair| format!("&{pair}")));
        format!("{url}{{{}}}{others}", fields[0])
    } else {
        with_query(url, &pairs.join("&"))
    }
}

fn with_query(url: &str, query: &str) -> String {
    let separator = if url.contains('?') { '&' } else { '?' };
    format!("{url}{separator}{query}")
}

/// `/order/id` and `form:order_id` both become `order_id`.
fn query_name(field: &str) -> String {
    let name = field.strip_prefix('/').or(field.split_once(':').map(|(_, name)| name));
    let name = name.unwrap_or(field).replace('/', "_");
    form_urlencoded::byte_serialize(name.as_bytes()).collect()
}
