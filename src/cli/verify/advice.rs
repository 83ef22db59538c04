//! The likely cause of each finding, and the change to make. `STEP` stands for a step's name.

pub(super) const OUTSIDE_STEP: &str = "An effect is outside every step, so each attempt \
    repeats it. Move it into a transaction step, or into a call that sends its key.";

pub(super) const OTHER_TRANSACTION: &str = "\"STEP\" has an effect outside the step's \
    transaction, probably through the ORM's own session or connection. Write through the one that \
    the step receives and do not commit, and give any other effect a step of its own.";

pub(super) const IGNORED_KEY: &str = "The provider did not recognize the repeated call of \
    \"STEP\". Send it the key that the step receives, and put nothing else with an effect in that \
    step. If the provider has no keys, use call_once.";

pub(super) const CHANGING_VALUE: &str = "The provider refused the repeated call of \"STEP\", \
    probably because a value such as a timestamp or a random ID had changed. Compute that value \
    in an earlier step.";

pub(super) const BRANCH: &str = "The resend took another branch than the first attempt, so \
    the journal blocked it. Read whatever decides a branch inside a step, such as whether the \
    order is paid, and keep the names of steps the same.";

pub(super) const BEFORE_JOURNAL: &str = "The resend was answered before its journal began, \
    probably by a branch that saw the first attempt's work. Begin the attempt right after \
    authentication, and move that check into a step.";

pub(super) const SKIPPED_EFFECT: &str = "The resend skipped an effect. A branch outside a \
    step may have seen the first attempt's work, or a step may have left its writes to a later \
    commit or hook. Put each decision and each effect in a step, and write through the step's \
    transaction.";

pub(super) const SWALLOWED: &str = "The handler swallows an error of \"STEP\" and reports an \
    outcome, although the step is unfinished. No client gets that response, and the request is \
    stuck while the error lasts. Let the error propagate, or declare it final if it proves that \
    nothing happened.";

pub(super) const SWALLOWED_IN_STEP: &str = "The work of \"STEP\" swallows an error, so the journal \
    recorded a call that failed as done. Let the error leave the step, and the next attempt makes \
    the call.";

pub(super) const REFUSAL_AFTER_CUT: &str = "\"STEP\" returned a result although its connection \
    failed, and the handler refused the request. After a timeout, the effect may exist: let the \
    error leave the step, unless the handler undoes that effect.";

pub(super) const ALL_FINAL: &str = "\"STEP\" treats any error as final, so it also swallows a \
    timeout after which the effect may exist. Make only those errors final that prove that \
    nothing happened, such as a decline.";

pub(super) const RESEND_FAILS: &str = "The handler fails whenever it runs again. It may \
    repeat a write outside a step, or need a value that only a step's work sets. Put each write \
    in a step, and use only what steps return.";

pub(super) const UNRECORDABLE: &str = "The result of \"STEP\" cannot be stored. Return a \
    value with a JSON form, such as an ID.";

pub(super) const JOURNAL_LOST: &str = "The journal blocked the request. Check that every \
    attempt uses the same database, and that its clock is right.";

pub(super) const CLEAN_FAILS: &str = "The handler cannot finish the request even without a \
    fault, so no scenario ran. The API's log has the error. To keep that log with --run, add \
    >>app.log 2>&1 to the command.";

pub(super) const LOCKED: &str = "If it is about a lock, \"STEP\" probably writes outside the \
    step's transaction, through the ORM's own session. Use the one that the step receives.";

pub(super) const LOOKUP_RESPONSE: &str = "The reconciler has built this response. If clients need \
    what it lacks, add that to the lookup's answer and to its \"response\" setting.";

pub(super) const OTHER_RESPONSE: &str = "A retry should get the same response as a clean \
    request. Build it only from the results of steps, or from what the first attempt saved.";

pub(super) const NO_JOURNAL: &str = "The policy has on_unknown = \"resume\", but the response \
    has no Idempotency-Journal header, so a resend can repeat every effect. Begin a journal in \
    the handler and add its middleware, or remove that setting.";

pub(super) const NO_INTERRUPTIONS: &str = "Start the API with ONCEGATE_VERIFY=1, a client \
    library of 0.5.0 or later and no idempotency middleware, so that its steps can be \
    interrupted.";

pub(super) const CALL_ONCE: &str = "Nobody can know whether an interrupted call_once took \
    effect. That is safe; a provider with keys or an outbox table would avoid the wait.";

pub(super) const FAILS_CLOSED: &str = "Nothing runs twice, but the key stays blocked. A \
    journal with on_unknown = \"resume\", or a reconciler, would finish such a request.";

pub(super) const TAKEOVER: &str = "on_unknown = \"takeover\" runs the handler again, and it \
    does not deduplicate by the Idempotency-Key header. Do so for every effect, or use \"resume\" \
    with a journal.";

pub(super) const RELEASED: &str = "The response releases the key although the request had an \
    effect. Change its status, or the operation's \"store\" rules; `oncegate policy explain` \
    lists them.";

pub(super) const PASSED_ON: &str = "The handler passes its provider's status on after an effect. \
    A 401, 403 or 429 says that nothing ran, so the key is released, and a retry runs the handler \
    again. Catch the provider's error, and answer 502.";

pub(super) const GAVE_UP: &str = "The handler gives up when its provider denies this call, and \
    leaves the request half done. Unless you intend that, let the error propagate as a 502.";

pub(super) const RESPELLED: &str = "The API serves another spelling of the path, such as one \
    with a capital letter or another slash, and the policy takes that for another route. Give the \
    route an [[operation]] of its own, and list further paths in \"aliases\".";

pub(super) const UNSTORED_COOKIE: &str = "The response sets a session cookie, which is never \
    stored. If that response is lost, the retry gets its replay, but the user may have to log in \
    again.";

pub(super) const REFRESHED: &str = "The policy takes a refreshed credential for another \
    caller. Set credentials = \"rotating\" in [auth.passthrough], or identify callers with \
    [auth.jwt] or [auth.forward].";

pub(super) const API_SHARES_KEYS: &str = "The API or its provider took the second caller's \
    key for the first caller's. Set forward = { key = \"scoped\" } in the operation.";

pub(super) const BAD_CREDENTIAL: &str = "Pass a valid credential that differs from the one in \
    --header.";

pub(super) const ALTERED: &str = "The API refuses this request only behind the gateway. Check \
    whether \"forward\" changes a header that it needs or that is signed, and whether the auth \
    endpoint uses the credential up.";

pub(super) const SAME_VARIANT: &str = "Pass a --variant that differs from the headers in --header.";

pub(super) const UNREAD_HEADERS: &str = "A request that differs only in these gets the first one's \
    response. Add a credential to \"from\", an account to \"scope_by\", and anything else that \
    changes the effect to \"fingerprint.headers\"; --variant prints the lines. Leave out what \
    changes between attempts, such as a retry counter or a load balancer's cookie. In \
    \"scope_by\", or in \"from\" without \"rotating\", that can make a retry run again.";

pub(super) const ERROR_IN_SUCCESS: &str = "Every clean request got a success whose body reports an \
    error, so this run may test a request that does nothing. Send one that the API accepts, or \
    add --count to measure its effect.";

pub(super) const NOT_ACCEPTED: &str = "Send a request and a credential that the API accepts.";

pub(super) const LOOKUP_MISSES: &str = "The lookup does not find a request that ran. Make the \
    handler save the value that \"url\" asks for, and check \"found\" against the answer. If the \
    lookup only lags, pass that time as --settle.";

pub(super) const LOOKUP_FINDS_OTHERS: &str = "The lookup finds a request that never ran, so \
    its client would get a success. Make the API filter by the lookup's value, and compare that \
    value in \"found\".";

pub(super) const LOOKUP_FINDS_UNFINISHED: &str = "The lookup finds a request that has run \
    only in part. Make \"found\" test for the handler's last effect.";

pub(super) const LOOKUP_PROVES_NO_MISS: &str = "To free the key of a request that never ran, \
    set \"not_found\" or \"not_found_status\", and \"release_after\". That is safe only if the \
    lookup finds every request that has had any effect by then.";

pub(super) const LOOKUP_IS_AMBIGUOUS: &str = "What the lookup finds may belong to an earlier \
    request or to another caller, so an operator must decide. If your handler refuses a second \
    payment of an order, set unique = true. Otherwise look up {upstream_key}, with \
    forward = { key = \"derived\" }.";

pub(super) const NOT_UNIQUE: &str = "unique = true declares that your API pays an order at most \
    once, and oncegate does not enforce that. After a reload, a client sends the order with a new \
    key. Make the handler refuse an order that is paid, or remove \"unique\".";

pub(super) const MAY_NOT_BE_UNIQUE: &str = "The API has accepted one order under two keys, \
    although unique = true declares that it pays an order at most once. The handler itself must \
    refuse a second payment. Check that a --count of the charges does not move again.";

pub(super) const PARTLY_REPEATED: &str = "A count has moved again when one order came under a \
    second key, although unique = true declares that the API pays an order at most once. If it \
    counts payments, make the handler refuse the second one. If it counts attempts, leave it out.";

/// `own_status` is that of the refusal, if the policy could release a key on it.
pub(super) fn kept_refusal(own_status: Option<u16>) -> String {
    let advice = "The API's answer to a bad credential does not release the key, so a client whose \
        token has expired cannot retry with a new one. Answer with 401, or add the header \
        Idempotency-Outcome: retryable to that response.";
    let Some(status) = own_status else { return advice.to_owned() };
    format!(
        "{advice} If the route never sends {status} after an effect, you can add \
         \"{status}\" = \"release\" to its \"store\" instead."
    )
}

pub(super) const LOOKUP_MAY_MISS_CHARGE: &str = "If the handler dies between a charge and its \
    commit, a lookup that reads only your database releases the key, and the retry pays again. \
    Test that with --provider, and a --count of its charges. Without a provider, pass only \
    --count.";

pub(super) const LOOKUP_UNSENT: &str = "Point the lookup's \"url\" at the test instance, give \
    the request every value that it needs, and pass its secrets with --secrets-dir.";

pub(super) const NO_EFFECT: &str = "Check that the request is valid, and that --count reads \
    what this instance writes. If effects come later, pass their delay as --settle. If the request \
    is meant to be refused, add --expect-refusal.";

pub(super) const UNSTORED_REDIRECT: &str = "Under a natural key, a redirect is stored only if the \
    operation sets \"journal\" and the handler finishes it.";

pub(super) const NOT_REFUSED: &str = "--expect-refusal declares that this request is refused, but \
    it was served. Send what the API must refuse, such as a test card that is declined.";

pub(super) const TURNED_AWAY: &str = "This refusal does not come from the handler, so it would \
    test nothing. Check the request's method and credential, and the API's rate limit.";

pub(super) const NOT_FINAL: &str = "\"STEP\" fails with an error that is not final, so the request \
    stays unfinished, and no client gets the refusal. If that error proves that nothing happened, \
    as a decline does, declare it final, with final_on or its equivalent.";

pub(super) const REFUSAL_LEAVES_EFFECT: &str = "The request must end without an effect, but one \
    stands. Undo it in a step before you refuse. If it is harmless, such as an order that is \
    marked as failed, leave it out of --count.";

pub(super) const REFUSAL_BECOMES_SUCCESS: &str = "After the fault, the client got a success for a \
    request that must be refused. Let errors propagate, and build the response only from the \
    results of steps.";

pub(super) const NEEDS_ID: &str = "Put {id} in each value that must be new, such as the order \
    number, or create what the request needs with --prepare.";

pub(super) const REFUSED: &str = "The API did not treat this request like the clean one, \
    whatever the fault. Check its log, its rate limit and its test data.";

pub(super) const UNSTEADY: &str = "Each request must move the counts by the same amount, and \
    nothing else may. Stop other traffic to the instance. If effects come later, pass their delay \
    as --settle.";

pub(super) const UNCOUNTED: &str = "Unless it only reads, add a --count for its effect.";

pub(super) const BACKWARDS: &str = "A count has moved the wrong way. Either an effect was undone \
    twice, or the count reads what a kill erases, or other traffic reaches the instance.";

pub(super) const NO_KEY: &str = "The provider acted on a repeated call. Unless that call only \
    reads, send an idempotency key that is the same in every attempt, such as the one that a call \
    step receives. Checking your own database first is not enough, because a crash can come \
    between the call and the write.";

pub(super) const OTHER_KEY: &str = "A provider takes a call with another key for a new one, and \
    its library may invent a key if it gets none. Pass a key that is the same in every attempt, \
    such as the one that a call step receives.";

pub(super) const OTHER_BODY: &str = "A provider refuses a key that comes back with other values, \
    even if its test server does not. Compute a timestamp or a random ID once, in an earlier \
    step, or leave it out.";

pub(super) const REPEATED_AFTER_FAULT: &str = "The resend repeated an effect. Give each effect a \
    step of its own, send providers the step's key, and keep nothing in memory between \
    attempts.";

pub(super) const REFUSED_AFTER_EFFECT: &str = "The client was refused, but an effect stands. A \
    provider's 5xx or a timeout is no decline, because the charge may exist: let the error \
    propagate, or refund before you refuse. Without a journal, answer that error with 502. If \
    what remains is harmless, such as an order that is marked as failed, leave it out of \
    --count.";

pub(super) const STORED_ERROR: &str = "An effect stands, but the error was stored, so every retry \
    gets it and no operator sees the request. Answer an unknown outcome with 502, or set store = \
    { \"500\" = \"unknown\" } in the operation, beside the \"store\" rules that it has or \
    inherits.";

pub(super) const REFUNDED_SUCCESS: &str = "One attempt refunded the charge, and the next one went \
    on with it. Refund only after a final error, in a step, so that every attempt takes that \
    branch.";

pub(super) const SWALLOWED_CALL: &str = "The handler swallows an error of this call, and takes \
    the call for done. Let the error propagate, so that the next attempt makes the call. If a \
    queue retries it later, pass that delay as --settle.";

pub(super) const LEFT_BEHIND: &str = "The resend was refused, probably because of a lock or a \
    flag that the killed attempt left behind. A kill runs no finally block. Take the lock in a \
    transaction step, or let the same request take it again. If it expires, pass that time as \
    --settle.";

pub(super) const AFTER_RESPONSE: &str = "An effect follows the response, and the kill lost it. \
    Finish it before you respond, or write it to an outbox table in the request's transaction. If \
    a queue makes up for it later, pass that delay as --settle.";

pub(super) const SKIPPED_REST: &str = "The resend saw a part of the first attempt's work, and \
    skipped the rest. Deduplicate each effect by itself, or use on_unknown = \"resume\" with a \
    journal.";

pub(super) const LOOKUP_MISSES_PART: &str = "The lookup does not find a request that has run in \
    part, so \"release_after\" runs it again. Have it ask the provider, which knows of a charge \
    that your database lacks, or make every effect safe to repeat.";

pub(super) const REBUILT: &str = "After a crash, the client gets the rebuilt response. That is \
    harmless for a timestamp, but an ID from outside a step names something that was never saved. \
    Build the response only from the results of steps, or from what the first attempt saved.";

pub(super) const CHANGED_PAYLOAD: &str = "The payload of \"STEP\" changed when its transaction \
    ran again. Send the provider no timestamp and no ID from a sequence, because a rollback does \
    not bring those back.";

pub(super) const COMMITTED: &str = "The work of \"STEP\" commits or rolls back by itself. Leave \
    that to the step.";

pub(super) const FINAL_AFTER_CALL: &str = "\"STEP\" has a final error after one of its calls took \
    effect. Make only those errors final that come before the call, or refund and then start \
    over.";

pub(super) const NO_WRAPPER: &str = "The policy sets \"journal\", but no library answered, so this \
    code keeps no journal. Add the journal's middleware, begin a journal in the handler, and make \
    every proxy pass the Idempotency-Journal header on.";

pub(super) const TURNED_AWAY_OR_NO_WRAPPER: &str = "The request was refused without an \
    Idempotency-Journal header. Check its credential, and that the application has the journal's \
    middleware.";

pub(super) const NOT_BEGUN: &str = "The policy sets \"journal\", but the handler succeeded without \
    one. Begin a journal in the handler, and put each effect in a step.";

pub(super) const OLD_LIBRARY: &str =
    "The marker does not name the journal's database. Upgrade the journal's library.";

pub(super) const BEFORE_BEGIN: &str = "Under journal = \"required\", code without a journal may \
    have served such a request, so it waits for `oncegate records resume --force`. Under \
    \"always\", it would finish by itself.";

pub(super) const JOURNAL_MISSING: &str = "The first attempt has run, but its resend found no \
    journal. Begin the journal before any effect, and keep it in a database that outlives a \
    restart of the application.";

pub(super) const RESEND_DENIED: &str = "Something before the journal's library refuses or cannot \
    route paths under /.oncegate/, as nginx does with `location ~ /\\.`. Give the proxy a rule \
    that passes them on, such as `location ^~ /.oncegate/`, and wrap the whole application in the \
    journal's middleware.";

pub(super) const RESEND_ANSWERED: &str = "Something before the journal's library answers paths \
    under /.oncegate/ by itself, such as a front end that serves its page at every path. Route \
    them to the application, and wrap all of it in the journal's middleware.";

pub(super) const RESEND_BREAKS: &str = "The server fails on paths under /.oncegate/ before the \
    journal's library sees them, as gunicorn does if SCRIPT_NAME is set. Set the base path in the \
    application instead, as with Django's FORCE_SCRIPT_NAME.";

pub(super) const RESEND_TURNED_AWAY: &str = "The application answered the resend before its \
    journal began, probably because it had no caller. Whatever sets the caller's identity by path \
    must also cover paths under /.oncegate/.";

pub(super) const NO_PREFIX: &str = "Until then, each crash waits for an operator. If every version \
    that you can deploy keeps the journal, set journal = \"always\", which needs no prefix.";

pub(super) const WRONG_DATABASE: &str = "The attempts of one request reached different databases. \
    Keep the journal in one database, which outlives a restart of the application.";

pub(super) const SKIPS_AUTHENTICATION: &str = "A prefixed request had an effect without a journal \
    and without credentials. Checks by path may not see such a request, so begin the journal \
    before any effect.";

pub(super) const CATCH_ALL: &str = "A route runs this request whatever comes before its path. A \
    replica without the journal would therefore repeat its effects on every resend. Make the \
    route match only its own path.";

pub(super) const FALLBACK_PAGE: &str = "A fallback answers unknown paths with a success. A resend \
    to a replica without the journal would therefore wait for an operator. Answer 404 under \
    /.oncegate.";

/// The remedy for the `reason` of a `refused` marker.
pub(super) fn refusal(reason: &str) -> &'static str {
    match reason {
        "route" => {
            "The journal's middleware does not list this route. Add it to the middleware's \
             routes."
        }
        "position" => {
            "Something routes or authorizes before the journal's middleware. Wrap the whole \
             application in it."
        }
        _ => {
            "The journal's middleware got the request without its path prefix or its \
             Idempotency-Journal header. Make every proxy pass both on."
        }
    }
}

/// The remedy for a warning of the journal's library.
pub(super) fn warning(code: &str) -> &'static str {
    match code {
        "after-commit" => {
            "A step leaves work to an after-commit hook, which a crash just after the commit \
             would skip for good. Give that work a step of its own, or write it to an outbox \
             table."
        }
        "foreign-session" | "requires-new" => {
            "A step writes outside the step's transaction, so a crash can repeat or lose that \
             write. Use the session that the step receives."
        }
        "temporary-result" => {
            "A call returns a provider's temporary failure as its result, which every attempt \
             then replays. Raise an error instead."
        }
        _ => {
            "The journal's library has found code that may behave differently after a crash. The \
             API's log has the step and the remedy."
        }
    }
}
