//! Reads `aliases`: the other routes of an operation's handler, which share its keys.

use std::ops::Range;

use crate::config::policy::services::Services;
use crate::config::syntax::section::Section;
use crate::config::{OperationSettings, Route};

/// Each alias can cost a request some lookups while a previous key scheme drains.
const ALIASES_MAX: usize = 8;

/// Reports the invalid aliases of the route `own`, and returns the others.
pub(super) fn read(section: &Section<'_>, own: Option<&Route>) -> Vec<Route> {
    let texts = section.texts("aliases").unwrap_or_default();
    if texts.len() > ALIASES_MAX {
        section.wrong_value("aliases", &format!("may list at most {ALIASES_MAX} routes"));
    }
    let form = |it: &Route| {
        let mut names = it.parameter_names();
        names.sort_unstable();
        (it.method().clone(), it.has_rest(), names.join("/"))
    };
    // `{*rest}` needs at least one segment, so only an alias can add `/` to `/{*page}`.
    let lacks_rest = |own: &Route, alias: &Route| {
        own.has_rest()
            && own.parameter_names().len() == 1
            && form(alias) == (own.method().clone(), false, String::new())
    };
    let aliases = texts.iter().take(ALIASES_MAX).filter_map(|text| {
        let error = match Route::parse(text.value) {
            Ok(alias)
                if own.is_none_or(|own| form(own) == form(&alias) || lacks_rest(own, &alias)) =>
            {
                alias.check_segments(section.findings, &text.at);
                return Some(alias);
            }
            Ok(_) => "must have the method and the parameters of \"match\"".to_owned(),
            Err(error) => error.to_string(),
        };
        section.findings.error(&text.at, "wrong-value", format!("an alias {error}"));
        None
    });
    aliases.collect()
}

/// Rejects an alias that repeats a route, or whose requests would have another service's keys.
pub(in crate::config) fn check(
    root: &Section<'_>,
    services: &Services,
    all: &[(Range<usize>, Option<OperationSettings>)],
) {
    let all = || all.iter().filter_map(|(at, it)| Some((at, it.as_ref()?)));
    for (at, operation) in all() {
        for (alias, own) in operation.aliases.iter().zip(operation.route.iter().cycle()) {
            let rivals = all().filter(|(_, it)| it.service == operation.service);
            let same = rivals.flat_map(|(_, it)| it.routes()).filter(|it| it.ambiguous_with(alias));
            let problem = match (same.count(), services.separates(own.path(), alias.path())) {
                (2.., _) => "matches the same requests as another route; remove one of them",
                (_, true) => "belongs to another service than \"match\", so it cannot share keys",
                _ => continue,
            };
            root.findings.error(at, "ambiguous-route", format!("the alias \"{alias}\" {problem}"));
        }
    }
}
