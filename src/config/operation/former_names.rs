//! Reads `former_names`: the other names that workers may still send for an operation.
//!
//! A name that the policy does not list is an operation of its own, so nothing shows whether a
//! worker that sends it means a renamed operation. Only this declaration does.

use std::collections::HashMap;
use std::ops::Range;

use super::lint;
use crate::config::policy::services::{Services, qualify};
use crate::config::syntax::section::{Located, Section};
use crate::config::{OperationSettings, Route, parse_unlisted};

const SETTING: &str = "former_names";

/// Each former name can cost a request a lookup while a previous key scheme drains.
const NAMES_MAX: usize = 8;

/// The entries of one operation's list, if it has the setting.
pub(in crate::config) type Entries<'a> = Option<Vec<Located<&'a str>>>;

/// The rule that an entry breaks, and a phrase that follows its name.
type Flaw = (&'static str, String);

/// Reads the list. Its entries are checked by [`assign`], which knows the other operations.
pub(in crate::config) fn read<'a>(section: &Section<'a>) -> Entries<'a> {
    let mut entries = section.texts(SETTING)?;
    // `[defaults]` reports the setting as unknown.
    entries.retain(|entry| entry.own);

    if entries.len() > NAMES_MAX {
        section.wrong_value(SETTING, &format!("may list at most {NAMES_MAX} names"));
        entries.truncate(NAMES_MAX);
    }
    Some(entries)
}

/// Gives each operation the names of its `entries` as workers send them, and reports the others.
pub(in crate::config) fn assign(
    root: &Section<'_>,
    services: &Services,
    entries: &[Entries<'_>],
    all: &mut [(Range<usize>, Option<OperationSettings>)],
) {
    if entries.iter().all(Option::is_none) {
        return;
    }
    let operations = all.iter().filter_map(|(_, operation)| operation.as_ref());
    let mut claims = Claims {
        services,
        listed: operations.map(|operation| (operation.name.as_str(), operation)).collect(),
        owners: HashMap::new(),
        unprefixed: HashMap::new(),
    };

    for ((_, operation), entries) in all.iter().zip(entries) {
        let Some((operation, entries)) = operation.as_ref().zip(entries.as_ref()) else { continue };
        for (position, entry) in entries.iter().enumerate() {
            let is_repeated = entries[..position].iter().any(|other| other.value == entry.value);
            let added = match is_repeated {
                true => Err(("duplicate", "is listed twice".to_owned())),
                false => claims.add(operation, entry.value),
            };
            if let Err((rule, flaw)) = added {
                let message = format!("the former name {:?} {flaw}", entry.value);
                root.findings.error(&entry.at, rule, message);
            }
        }
    }

    let mut names = claims.by_operation();
    for ((_, operation), _) in all.iter_mut().zip(entries).filter(|(_, it)| it.is_some()) {
        if let Some(operation) = operation {
            operation.former_names = Some(names.remove(&operation.name).unwrap_or_default());
        }
    }
}

/// The former names that have been read so far.
struct Claims<'a> {
    services: &'a Services,
    listed: HashMap<&'a str, &'a OperationSettings>,
    /// The operation of each former name.
    owners: HashMap<String, &'a str>,
    /// The operations of services that have written a name without a service.
    unprefixed: HashMap<String, Vec<&'a str>>,
}

impl<'a> Claims<'a> {
    fn add(&mut self, operation: &'a OperationSettings, entry: &str) -> Result<(), Flaw> {
        check_form(operation, entry)?;

        // Like `name`, an entry is within the operation's service. With the operation's own name,
        // it can only mean the time before the operation had a service.
        let service = operation.service.as_deref();
        let service = service.filter(|_| self.services.split(entry).0.is_none());
        let within = qualify(service, entry.to_owned());
        let name = if within == operation.name { entry.to_owned() } else { within };
        self.check_unlisted(operation, &name)?;

        if name != entry {
            self.unprefixed.entry(entry.to_owned()).or_default().push(&operation.name);
        }
        let owner = *self.owners.entry(name).or_insert(&operation.name);
        if owner != operation.name {
            let flaw = format!("already belongs to \"{owner}\"; only one operation can have it");
            return Err(("duplicate", flaw));
        }
        Ok(())
    }

    fn check_unlisted(&self, operation: &OperationSettings, name: &str) -> Result<(), Flaw> {
        // An operation without a service has its name in every service, unless one of that
        // service's own has taken its route.
        let (service, rest) = self.services.split(name);
        let is_overridden = |other: &OperationSettings| {
            service == operation.service.as_deref() && shape(other) == shape(operation)
        };
        let of_all_services = self.listed.get(rest).filter(|other| !is_overridden(other));

        match self.listed.get(name).or(of_all_services) {
            Some(other) if other.name == operation.name => {
                Err(("wrong-value", "is this operation's own name; remove it".to_owned()))
            }
            Some(_) => {
                let flaw = "is the name of another operation; remove or rename that one";
                Err(("duplicate", flaw.to_owned()))
            }
            None => Ok(()),
        }
    }

    /// The sorted former names of each operation.
    fn by_operation(mut self) -> HashMap<String, Vec<String>> {
        // An operation may have joined its service when it was renamed. Its old workers then send
        // no service, so it gets that spelling too, unless another operation may be meant.
        for (name, operations) in self.unprefixed {
            if let [only] = operations[..]
                && !self.listed.contains_key(name.as_str())
            {
                self.owners.entry(name).or_insert(only);
            }
        }

        let mut names = HashMap::<_, Vec<_>>::new();
        for (name, operation) in self.owners {
            names.entry(operation.to_owned()).or_default().push(name);
        }
        names.values_mut().for_each(|names| names.sort_unstable());
        names
    }
}

fn check_form(operation: &OperationSettings, entry: &str) -> Result<(), Flaw> {
    // The prefix may be that of a service which has been removed.
    let prefixed = entry
        .split_once(':')
        .filter(|(service, _)| lint::is_name(service) && !service.contains(' '));
    let rest = prefixed.map_or(entry, |(_, rest)| rest);

    if parse_unlisted(rest).is_none() {
        let is_valid = lint::is_name(entry) || lint::is_name(rest);
        return if is_valid { Ok(()) } else { Err(("wrong-value", lint::name_rule())) };
    }

    // The gateway would still keep the requests of another route apart from this operation's.
    let former = Route::parse(rest).ok().map(|route| route.shape());
    if operation.routes().any(|route| Some(route.shape()) == former) {
        return Ok(());
    }
    Err(("ambiguous-name", "refers to a different route; list it in \"aliases\"".to_owned()))
}

fn shape(operation: &OperationSettings) -> Option<String> {
    operation.route.as_ref().map(Route::shape)
}

impl OperationSettings {
    /// The other names that workers may send for it.
    pub(crate) fn former_names(&self) -> &[String] {
        self.former_names.as_deref().unwrap_or_default()
    }
}
