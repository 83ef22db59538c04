//! A call of the claims or admin API, which spells out its operation, key and sub-account or leaves
//! them to its content. What it spells out must agree with what the gateway would derive.

use http::header::HOST;
use protocol::key::NaturalKey;

use crate::config::{Field, RouteMatch, Source};
use crate::net::surrogates;
use crate::problem::Problem;
use crate::request::input::{ClaimContent, HttpRequest};
use crate::request::record_key::RecordKey;
use crate::request::sub_account;
use crate::schemes::ClusterPolicy;

/// The parts of a call that determine its record.
#[derive(Clone)]
pub(crate) struct Call {
    pub(crate) operation: String,
    pub(crate) key: Option<String>,
    /// Replaces the operation's `key_max`.
    pub(crate) key_max: Option<usize>,
    pub(crate) sub_account: Option<Vec<String>>,
    pub(crate) content: Option<ClaimContent>,
    /// Whether the content is a request whose headers the caller left out.
    pub(crate) omits_headers: bool,
}

impl Call {
    /// A call that refers to a record without describing its request.
    pub(crate) fn reference(operation: &str, key: &str, sub_account: Option<Vec<String>>) -> Self {
        let (operation, key) = (operation.to_owned(), Some(key.to_owned()));
        Self { operation, key, key_max: None, sub_account, content: None, omits_headers: false }
    }

    /// The call's operation in `policy`.
    ///
    /// # Errors
    ///
    /// If the policy does not protect it, or would give the call's request to another operation.
    pub(crate) fn route<'a>(&self, policy: &'a ClusterPolicy) -> Result<RouteMatch<'a>, Problem> {
        policy.disabled.check_operation(&self.operation)?;
        let route = policy.named(&self.operation).ok_or_else(|| {
            let detail = "\"operation\" is not the name of an operation that this policy protects";
            Problem::invalid(detail)
        })?;
        // An unrouted operation may describe requests that never pass through a gateway.
        match self.route_of_request(policy, route.service) {
            Some(other)
                if ((other.listed && !other.is_respelled) || route.has_route())
                    && other.name != route.name =>
            {
                Err(self.misrouted(&other))
            }
            _ => Ok(route),
        }
    }

    /// The operation whose settings apply to the call's record. The call may still use the name
    /// of a former operation.
    ///
    /// # Errors
    ///
    /// If this process cannot read the operation.
    pub(crate) fn settings<'a>(
        &self,
        policy: &'a ClusterPolicy,
    ) -> Result<RouteMatch<'a>, Problem> {
        policy.disabled.check_operation(&self.operation)?;
        let active = policy.named(&self.operation);
        let active = active.filter(|it| it.listed || policy.previous.is_empty());
        Ok(active.unwrap_or_else(|| policy.of_stored(&self.operation)))
    }

    fn misrouted(&self, other: &RouteMatch<'_>) -> Problem {
        let method = self.request().map_or("", |request| request.method.as_str());
        Problem::invalid(match method {
            "POST" | "PATCH" => {
                format!("\"operation\" must be {:?} for this \"request\"", other.name)
            }
            _ => "\"request.method\" must be \"POST\" or \"PATCH\", in capitals".to_owned(),
        })
    }

    /// The operation that the gateway would give the call's request. Without a host, only the
    /// operation's prefix identifies its `service`.
    pub(super) fn route_of_request<'a>(
        &self,
        policy: &'a ClusterPolicy,
        service: Option<&'a str>,
    ) -> Option<RouteMatch<'a>> {
        let request = self.request()?;
        let path = request.path();
        let named = service.filter(|_| !request.headers.contains_key(HOST));
        let service = named.or_else(|| policy.services.select(path, &request.headers));
        Some(policy.matching_in(service, &request.method, path))
    }

    pub(super) fn request(&self) -> Option<&HttpRequest> {
        match &self.content {
            Some(ClaimContent::Request(request)) => Some(request),
            _ => None,
        }
    }

    /// The explicit key or the one in the content. If both exist, they must match.
    pub(super) fn key(&self, route: &RouteMatch<'_>) -> Result<RecordKey, Problem> {
        let (operation, keys) = (route.settings, &route.settings.keys);
        let limit = self.key_max.unwrap_or(operation.key_max);
        let given = self.key.as_deref().map(|text| RecordKey::given(operation, text, limit));
        let (given, members) = (given.transpose()?, operation.keys.members.as_slice());
        let is_json = keys.natural.iter().all(|it| matches!(it, Source::Field(Field::Json(_))));
        let derived = match &self.content {
            Some(ClaimContent::Request(request)) if members.is_empty() => {
                request.field_key(route.settings, limit)?.map(RecordKey::Sent)
            }
            Some(ClaimContent::Request(request)) => {
                Some(RecordKey::Natural(request.natural_key(route.settings)?))
            }
            Some(ClaimContent::Payload(payload)) if is_json && !members.is_empty() => {
                let key = NaturalKey::of(payload, members).or_else(|error| {
                    let repaired = surrogates::repaired(payload, &Vec::from_iter(members));
                    NaturalKey::of(&repaired.ok_or(error)?, members)
                });
                Some(RecordKey::Natural(key?))
            }
            Some(ClaimContent::Payload(_) | ClaimContent::Opaque(_)) | None => None,
        };
        match (given, derived) {
            (Some(given), Some(derived)) if given != derived => {
                Err(Problem::invalid("\"key\" does not match the request"))
            }
            (Some(key), _) | (None, Some(key)) => Ok(key),
            (None, None) => Err(Problem::invalid("\"key\" is missing")),
        }
    }

    /// The explicit sub-account or the one in the request. If both exist, they must match.
    pub(super) fn sub_account(&self, route: &RouteMatch<'_>) -> Result<Vec<String>, Problem> {
        let fields = &route.settings.scope_by;
        let derived =
            self.request().map(|request| request.sub_account(route.settings)).transpose()?;
        let given = match (&self.sub_account, &derived) {
            (None, Some(derived)) => derived.clone(),
            (given, _) => sub_account::given(fields, given.as_deref().unwrap_or_default())?,
        };
        let is_known = |field: &Source| field.header().is_none() || !self.omits_headers;
        let values = derived.iter().flatten().zip(&given).zip(fields);
        if values.into_iter().any(|((derived, given), field)| derived != given && is_known(field)) {
            return Err(Problem::invalid("\"sub_account\" does not match the \"request\""));
        }
        self.require_headers(route)?;
        Ok(given)
    }

    /// Requires `request.headers` if the operation uses a header. Otherwise the record name or
    /// fingerprint would differ from the gateway's.
    fn require_headers(&self, route: &RouteMatch<'_>) -> Result<(), Problem> {
        let scopes = route.settings.scope_by.iter().filter(|_| self.sub_account.is_none());
        let scopes = scopes.filter_map(Source::header).map(|name| name.as_str());
        match scopes.chain(route.settings.fingerprint.headers()).next() {
            Some(name) if self.omits_headers => Err(Problem::invalid(format!(
                "this operation uses the header {name}: set \"request.headers\", to an empty list \
                 if the request has no headers"
            ))),
            _ => Ok(()),
        }
    }

    /// The ways in which this call, written for `active`, may have been written for `former`: as it
    /// is, with its sub-account rearranged, and with the key left to the content.
    pub(super) fn spellings(
        &self,
        active: Option<&RouteMatch<'_>>,
        former: &RouteMatch<'_>,
    ) -> Vec<Self> {
        let mut spellings = vec![self.clone()];
        let Some(active) = active else { return spellings };
        let (given_for, wanted) = (&active.settings.scope_by, &former.settings.scope_by);
        if let Some(given) = self.sub_account.as_ref().filter(|_| given_for != wanted) {
            let value = |field| given.get(given_for.iter().position(|it| it == field)?).cloned();
            spellings
                .push(Self { sub_account: wanted.iter().map(value).collect(), ..self.clone() });
        }
        if self.key.is_some() && active.settings.keys.natural != former.settings.keys.natural {
            let keyless = spellings.clone().into_iter().map(|it| Self { key: None, ..it });
            spellings.extend(keyless);
        }
        spellings
    }
}
