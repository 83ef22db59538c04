use super::*;

const RESUME: &str = "on_unknown = 'resume'\njournal = 'always'\n";

#[test]
fn resume_takes_the_shortest_provider_retention_or_a_day() {
    for (lines, seconds) in [
        ("", 86_400),
        ("money = true", 86_400),
        ("money = true\ndownstream = [{ retention = '30d' }, { retention = '6h' }]", 21_600),
    ] {
        let policy = policy(&operation(&format!("{RESUME}{lines}"))).unwrap();
        let resume = policy.matching(&Method::POST, "/v1/x").settings.resume();
        assert_eq!(resume.map(|it| it.provider), Some(Millis::from_secs(seconds)), "{lines}");
        assert_eq!(policy.matching(&Method::POST, "/other").settings.resume(), None);
    }
}

#[test]
fn resume_is_refused_in_defaults_and_with_streams() {
    assert_refused(&format!("[defaults]\n{RESUME}"), "resume-in-defaults");
    assert_refused(&operation(&format!("{RESUME}stream = true")), "resume-stream");
    assert_refused(&format!("[defaults]\nstream = true\n{}", operation(RESUME)), "resume-stream");
}

#[test]
fn resume_warns_of_credentials_that_can_change() {
    for (credentials, warns) in [("stable", false), ("rotating", true), ("mixed", true)] {
        let auth = format!(
            "[auth.passthrough]\ntenant = 'a'\ncredentials = '{credentials}'\n\
             from = ['header:Authorization', 'cookie:session']\n"
        );
        let (_, warnings) = Policy::parse(Path::new("p"), &(auth + &operation(RESUME))).unwrap();
        assert_eq!(warnings.iter().any(|it| it.rule == "resume-changing-credentials"), warns);
    }
}

#[test]
fn takeover_with_money_accepts_a_provider_that_keeps_keys_for_a_day() {
    let lines = "money = true\non_unknown = 'takeover'\ndownstream = [{ idempotent = true }]";
    let policy = policy(&operation(lines)).unwrap();
    let terms = policy.matching(&Method::POST, "/v1/x").settings.record_policy();
    let last = terms.takeover_until(protocol::Timestamp::ZERO, Millis::from_secs(10)).unwrap();
    assert_eq!(last.as_millis(), (86_400 - 70) * 1000);
}

#[test]
fn resume_for_needs_resume_and_a_retention_that_covers_it() {
    for lines in ["resume_for = '8d'", "resume_auth = 'first_attempt'"] {
        assert_refused(&operation(&format!("{RESUME}{lines}")), "wrong-value");
    }
    assert_refused(&operation("resume_for = '1h'"), "wrong-value");
    let policy = policy(&operation(&format!("{RESUME}resume_for = '1h'"))).unwrap();
    let terms = serde_json::to_string(&crate::terms::PublishedTerms::of(&policy, None));
    assert_eq!(terms.unwrap().matches("\"resume_for_ms\":3600000").count(), 1);
}

#[test]
fn resume_needs_a_journal_that_its_route_can_have() {
    assert_refused(&operation("on_unknown = 'resume'"), "resume-without-journal");
    assert_refused(&operation("journal = 'required'"), "wrong-value");

    let grpc = operation(RESUME).replace("/v1/x", "/shop.v1.Orders/Create");
    assert!(policy(&grpc).is_ok());
    assert_refused(&grpc.replace("always", "required"), "journal-grpc");
}

#[test]
fn resume_warns_of_a_route_with_many_actions() {
    for (profile, warns) in [("graphql", true), ("json-rpc", true), ("stripe", false)] {
        let text = operation(&format!("{RESUME}profile = '{profile}'"));
        let (_, warnings) = Policy::parse(Path::new("p"), &text).unwrap();
        assert_eq!(warnings.iter().any(|warning| warning.rule == "resume-shared-route"), warns);
    }
}

#[test]
fn cut_off_process_does_not_deny_the_execution_of_a_request_that_resumes() {
    let policy = policy(&operation(RESUME)).unwrap();
    for (path, executed) in [("/v1/x", "executed=unknown"), ("/other", "executed=no")] {
        let problem = crate::problem::Problem::from(cluster::SubmitError::NoLeader);
        let response = policy.matching(&Method::POST, path).settings.render_problem(problem);
        assert!(response.headers()["idempotency-problem"].to_str().unwrap().contains(executed));
    }
}
