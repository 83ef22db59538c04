//! What the name of a header or a cookie says about its meaning to an API.
//!
//! This is the only table of such words. The gateway and middleware compare requests by it, and the
//! advice and `policy from-openapi` use it to find credentials and accounts. Only whole words
//! count, so `X-Keyboard` names no key. The tests list the APIs that the words come from.
//!
//! The words here and the lists of `cookies` and `transit` are table 1, on which stored records
//! depend. Changes go into a later [`Table`].

mod cookies;
mod table;
#[cfg(test)]
mod tests;
mod transit;

pub(crate) use self::table::Table;

/// The meaning of a header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// It proves who the caller is.
    Credential,
    /// It selects the user or the account that the request acts for.
    Account,
    /// It asks only for a validation, or for another action.
    DryRun,
    /// It is computed for each attempt, and may be a secret.
    Signature,
    /// It guards a session against forged requests, and names no caller.
    ForgeryToken,
}

/// The meaning of one word. If a name has several, the last in this order decides. So
/// `X-Project-Key` selects an account, `X-User-Token` is a credential, and `X-User-Agent` is
/// neither.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Word {
    Key,
    Account,
    Token,
    DryRun,
    Unrelated,
    Signature,
    ForgeryToken,
}

impl Role {
    /// The role of the header with this lowercase name.
    pub(crate) fn of_header(name: &str) -> Option<Self> {
        Table::NEWEST.header_role(name)
    }

    fn of_header_words(name: &str) -> Option<Self> {
        // These describe a navigation, the previous hop, a transport or the state of a replica.
        let is_exception = name.starts_with("sec-")
            || matches!(
                name,
                "proxy-authorization"
                    | "x-forwarded-client-cert"
                    | "mcp-session-id"
                    | "x-ms-session-token"
            );
        Self::of_words(name).filter(|_| !is_exception)
    }

    /// The role of a cookie, apart from what [`is_session_cookie`] knows of certain products.
    fn of_cookie(name: &str) -> Option<Self> {
        let mut spaced = String::with_capacity(name.len() + 4);
        let mut follows_lowercase = false;
        for letter in name.chars() {
            if follows_lowercase && letter.is_ascii_uppercase() {
                spaced.push('-');
            }
            follows_lowercase = letter.is_ascii_lowercase();
            spaced.push(letter.to_ascii_lowercase());
        }
        Self::of_words(&spaced)
    }

    fn of_words(name: &str) -> Option<Self> {
        match meanings(name).max()? {
            Word::Key | Word::Token => Some(Self::Credential),
            Word::Account => Some(Self::Account),
            Word::DryRun => Some(Self::DryRun),
            Word::Signature => Some(Self::Signature),
            Word::ForgeryToken => Some(Self::ForgeryToken),
            Word::Unrelated => None,
        }
    }
}

/// Whether a cookie names the caller or its account.
pub(crate) fn is_session_cookie(name: &str) -> bool {
    Table::NEWEST.is_session_cookie(name)
}

/// Whether a cookie is known to identify nobody to the API.
pub(crate) fn is_routine_cookie(name: &str) -> bool {
    cookies::is_routine(name) || Table::NEWEST.drops_cookie(name)
}

/// Whether a lowercase name has a word of credentials, even if another word decides its role. `key`
/// alone is none, because `X-Project-Key` selects an account.
pub(crate) fn has_credential_word(name: &str) -> bool {
    let is_credential = |part| meanings(part).any(|word| matches!(word, Word::Key | Word::Token));
    name.contains("api-key") || name.split("-key").any(is_credential)
}

fn meanings(name: &str) -> impl Iterator<Item = Word> {
    let words = name.split(|it: char| !it.is_ascii_alphabetic()).filter(|it| !it.is_empty());
    let mut last = "";
    words.filter_map(move |word| {
        let previous = std::mem::replace(&mut last, word);
        let without_id = || single(word.strip_suffix("id")?);
        pair(previous, word).or_else(|| single(word)).or_else(without_id)
    })
}

fn single(word: &str) -> Option<Word> {
    Some(match word {
        "accesskey" | "apikey" | "appkey" | "auth" | "authentication" | "authkey" | "cert"
        | "certificate" | "authorization" | "identity" | "key" | "login" | "oauth" | "oidc"
        | "secretkey" => Word::Key,
        "accesstoken" | "apisecret" | "apitoken" | "apptoken" | "assertion" | "authtoken"
        | "bearer" | "credential" | "credentials" | "idtoken" | "jwt" | "passphrase" | "passwd"
        | "password" | "secret" | "sess" | "session" | "sessiontoken" | "sid" | "ticket"
        | "token" | "userinfo" | "usertoken" => Word::Token,
        "account" | "anchormailbox" | "behalf" | "business" | "caller" | "callerobject"
        | "clientid" | "company" | "consumer" | "customer" | "email" | "entity" | "environment"
        | "impersonate" | "impersonation" | "livemode" | "marketplace" | "merchant"
        | "mscrmcaller" | "namespace" | "org" | "organisation" | "organization" | "partner"
        | "profile" | "project" | "realm" | "role" | "sandbox" | "scope" | "seller" | "shop"
        | "site" | "space" | "store" | "subaccount" | "sudo" | "team" | "tenant" | "uid"
        | "user" | "username" | "workspace" => Word::Account,
        "dryrun" | "precognition" | "preview" | "simulate" | "simulation" | "validate"
        | "validateonly" | "validation" => Word::DryRun,
        "affinity" | "attempt" | "callback" | "captcha" | "correlation" | "country" | "date"
        | "hcaptcha" | "idempotence" | "idempotency" | "idempotent" | "ip" | "language"
        | "locale" | "posthog" | "recaptcha" | "retry" | "time" | "timestamp" | "timezone"
        | "trace" | "turnstile" => Word::Unrelated,
        "digest" | "dpop" | "hmac" | "sig" | "sign" | "signature" => Word::Signature,
        "antiforgery"
        | "authenticity"
        | "csrf"
        | "csrftoken"
        | "nonce"
        | "requestverificationtoken"
        | "xsrf"
        | "xsrftoken" => Word::ForgeryToken,
        _ => return None,
    })
}

/// The meaning of a word that depends on the word before it.
fn pair(previous: &str, word: &str) -> Option<Word> {
    Some(match (previous, word) {
        ("client", "principal") | ("logged", "in") | ("remember", _) => Word::Key,
        ("app" | "application" | "client" | "location" | "principal", "id")
        | ("act" | "acting" | "run", "as")
        | ("auth", "assertion")
        | ("path", "root")
        | ("principal", "name")
        | ("select", "admin")
        | ("stripe", "context") => Word::Account,
        ("check", "only") | ("dry", "run") | ("test", "mode") => Word::DryRun,
        ("request", "id") | ("user", "agent") | ("waf", "token") => Word::Unrelated,
        ("verification", "token") => Word::ForgeryToken,
        _ => return None,
    })
}
