use sha2::{Digest, Sha256};

use super::*;

/// An API, the headers with its credentials, and those that select an account.
const APIS: &[(&str, &str, &str)] = &[
    ("Adyen", "X-API-Key", ""),
    ("Algolia", "X-Algolia-API-Key", "X-Algolia-Application-Id"),
    ("Amazon Ads", "", "Amazon-Advertising-API-ClientId Amazon-Advertising-API-Scope"),
    ("Amazon SP-API", "x-amz-access-token X-Amz-Security-Token", ""),
    ("Azure", "Ocp-Apim-Subscription-Key x-functions-key api-key", "X-MS-CLIENT-PRINCIPAL-ID"),
    ("Box", "", "As-User"),
    ("Chargebee", "", "chargebee-business-entity-id"),
    ("CircleCI", "Circle-Token", ""),
    ("Cloudflare", "X-Auth-Key Cf-Access-Jwt-Assertion", "X-Auth-Email CF-Access-Client-Id"),
    ("Coinbase", "CB-ACCESS-KEY CB-ACCESS-PASSPHRASE", ""),
    ("Datadog", "DD-API-KEY DD-APPLICATION-KEY", ""),
    ("Dataverse", "", "MSCRMCallerID CallerObjectId"),
    ("Discourse", "Api-Key", "Api-Username"),
    ("Dropbox", "", "Dropbox-API-Select-User Dropbox-API-Select-Admin Dropbox-API-Path-Root"),
    ("eBay", "", "X-EBAY-C-MARKETPLACE-ID"),
    ("Exchange", "", "X-AnchorMailbox"),
    ("Fastly", "Fastly-Key", ""),
    ("GitLab", "PRIVATE-TOKEN JOB-TOKEN X-Gitlab-Token", "Sudo"),
    ("Google Ads", "developer-token", "login-customer-id"),
    ("Google Cloud", "X-Goog-Api-Key X-Goog-IAP-JWT-Assertion", "X-Goog-User-Project"),
    ("Grafana", "", "X-Grafana-Org-Id X-Scope-OrgID X-WEBAUTH-USER"),
    ("Hasura", "X-Hasura-Admin-Secret", "X-Hasura-Role X-Hasura-User-Id"),
    ("Kong", "", "X-Consumer-ID X-Consumer-Username"),
    ("Kubernetes", "", "Impersonate-User Impersonate-Group"),
    ("Magento", "", "Store"),
    ("Metabase", "X-Metabase-Session", ""),
    ("nginx", "X-SSL-Client-Cert", ""),
    ("OAuth2 Proxy", "X-Forwarded-Access-Token", "X-Forwarded-User X-Auth-Request-Email"),
    ("OpenAI", "Authorization", "OpenAI-Organization OpenAI-Project"),
    ("OpenStack", "X-Auth-Token", "X-Project-Id"),
    ("Parse", "X-Parse-Session-Token X-Parse-REST-API-Key", "X-Parse-Application-Id"),
    ("PayPal", "", "PayPal-Auth-Assertion"),
    ("Plaid", "PLAID-SECRET", "PLAID-CLIENT-ID"),
    ("Postmark", "X-Postmark-Server-Token X-Postmark-Account-Token", ""),
    ("Razorpay", "", "X-Razorpay-Account"),
    ("Redmine", "X-Redmine-API-Key", "X-Redmine-Switch-User"),
    ("SendGrid", "", "on-behalf-of"),
    ("Shopify", "X-Shopify-Access-Token", ""),
    ("Shopware", "sw-access-key sw-context-token", ""),
    ("SparkPost", "", "X-MSYS-SUBACCOUNT"),
    ("Stripe", "", "Stripe-Account Stripe-Context"),
    ("Supabase", "apikey", "Content-Profile"),
    ("Vault", "X-Vault-Token", "X-Vault-Namespace"),
    ("Wix", "", "wix-site-id wix-account-id"),
    ("Xendit", "", "for-user-id"),
    ("Xero", "", "Xero-tenant-id"),
];

#[track_caller]
fn assert_roles(names: &str, expected: Option<Role>) {
    for name in names.split_whitespace() {
        assert_eq!(Role::of_header(&name.to_ascii_lowercase()), expected, "{name}");
    }
}

#[test]
fn headers_of_real_apis_have_their_roles() {
    for (_api, credentials, accounts) in APIS {
        assert_roles(credentials, Some(Role::Credential));
        assert_roles(accounts, Some(Role::Account));
    }
    assert_roles(
        "X-Workspace X-Merchant-Id X_Tenant X-TenantId X-Project-Key",
        Some(Role::Account),
    );
    assert_roles("Precognition X-Up-Validate X-Dry-Run DryRun X-Validate-Only", Some(Role::DryRun));
}

#[test]
fn headers_that_change_between_attempts_name_no_caller() {
    assert_roles("X-CSRF-Token X-CSRFToken X-XSRF-TOKEN X-WP-Nonce", Some(Role::ForgeryToken));
    assert_roles("Stripe-Signature X-Shopify-Hmac-Sha256 X-Auth-Signature", Some(Role::Signature));
    assert_roles(
        "User-Agent X-Amz-User-Agent X-Stripe-Client-User-Agent X-Amz-Date Sec-Fetch-User \
         Sec-Fetch-Site Idempotency-Key X-Request-Id X-Client-Request-Id X-Auth-Timestamp \
         X-Recaptcha-Token X-Stainless-Retry-Count X-PostHog-Session-Id Mcp-Session-Id \
         X-User-IP Proxy-Authorization traceparent",
        None,
    );
}

/// Records that were written under a table are read under it for as long as they live.
#[test]
fn released_tables_never_change() {
    let digests = table::FILES.map(|text| {
        let names: toml::Table = toml::from_str(text).unwrap();
        let names = serde_json::to_vec(&names).unwrap();
        u64::from_be_bytes(*Sha256::digest(names).first_chunk().unwrap())
    });
    assert_eq!(digests, [10_371_463_498_415_906_218]);
}

#[test]
fn later_table_changes_nothing_in_the_first() {
    for (name, first, second) in [
        ("postman-token", Some(Role::Credential), None),
        ("l5d-client-id", Some(Role::Account), None),
        ("x-shopper-id", None, Some(Role::Account)),
        ("x-amzn-mtls-clientcert-leaf", None, Some(Role::Credential)),
        ("x-http-method-override", None, Some(Role::DryRun)),
    ] {
        assert_eq!([Table::FIRST, Table::SECOND].map(|it| it.header_role(name)), [first, second]);
    }
    for (name, first, second) in [("fs_uid", true, false), ("__Host-JSESSIONID", false, true)] {
        let is_session = [Table::FIRST, Table::SECOND].map(|it| it.is_session_cookie(name));
        assert_eq!(is_session, [first, second], "{name}");
    }
}

#[test]
fn only_whole_words_count() {
    assert_roles("X-Keyboard X-Monkey X-Author X-Organic X-Accounting X-Tokenizer X-Paid", None);
}

#[test]
fn session_cookies_are_told_from_those_of_other_products() {
    let sessions = "sessionid PHPSESSID JSESSIONID connect.sid laravel_session _shop_session \
        ASP.NET_SessionId .AspNetCore.CookiesC1 .AspNetCore.Identity.Application appSession \
        __Secure-authjs.session-token.0 wordpress_logged_in_0f SSESS0f _oauth2_proxy accessToken \
        AWSELBAuthSessionCookie-0 remember_web_0f current_org";
    for name in sessions.split_whitespace() {
        assert!(is_session_cookie(name) && !is_routine_cookie(name), "{name}");
    }

    let others = "_hjSession_1 _hjSessionUser_1 _ga ajs_user_id __stripe_sid intercom-session-a \
        ai_session csrftoken XSRF-TOKEN authjs.csrf-token AWSALB aws-waf-token theme sidebar \
        analytics_session_id.last_access s_sess __Secure-next-auth.callback-url";
    for name in others.split_whitespace() {
        assert!(!is_session_cookie(name), "{name}");
    }
}

#[test]
fn no_header_that_may_be_a_credential_is_left_to_change_in_transit() {
    for name in ["x-forwarded-for", "x-b3-spanid", "cf-ray", "x-envoy-attempt-count", "date"] {
        assert!(Table::NEWEST.is_transit_header(name), "{name}");
    }
    for name in ["x-forwarded-user", "x-envoy-user", "x-request-token", "x-timed-pass", "origin"] {
        assert!(!Table::NEWEST.is_transit_header(name), "{name}");
    }
}
