//! Files and flags, and their errors.

use super::*;

fn read(text: &str) -> Result<Configuration, ConfigurationError> {
    let head = "apiVersion: apiserver.config.k8s.io/v1\nkind: AuthenticationConfiguration\n";
    parse(format!("{head}{text}").as_bytes(), &["https://own".to_owned()])
}

/// One issuer with `more` in it.
fn issuer(more: &str) -> Result<Configuration, ConfigurationError> {
    let issuer = "issuer: {url: 'https://idp', audiences: [a]}";
    let more = if more.contains("issuer:") { more.to_owned() } else { format!("{issuer}, {more}") };
    let more = match more.contains("username:") {
        true => more,
        false => format!("{more}, claimMappings: {{username: {{claim: sub, prefix: ''}}}}"),
    };
    read(&format!("jwt: [{{{more}}}]"))
}

#[test]
fn a_file_names_issuers_and_open_paths() {
    let file = read("anonymous: {enabled: true, conditions: [{path: /livez}, {path: /readyz}]}").unwrap();
    let anonymous = file.anonymous.unwrap();
    assert!(anonymous.allows("/livez") && !anonymous.allows("/livez/ping") && !anonymous.allows("/api"));
    let everywhere = read("anonymous: {enabled: true}").unwrap().anonymous.unwrap();
    assert!(everywhere.allows("/api"));
    assert!(!read("anonymous: {enabled: false}").unwrap().anonymous.unwrap().allows("/api"));
    let more = "userValidationRules: [{expression: \"!user.username.startsWith('system:')\"}]";
    let config = issuer(more).map(|config| config.issuers.len());
    assert_eq!(config.unwrap(), 1);
}

#[test]
fn mistakes_are_named_in_upstreams_words() {
    for (more, expected) in [
        ("issuer: {url: 'http://idp', audiences: [a]}", "URL scheme must be https"),
        (
            "issuer: {url: 'https://own', audiences: [a]}",
            "URL must not overlap with disallowed issuers: [https://own]",
        ),
        ("issuer: {url: 'https://a:b@idp', audiences: [a]}", "URL must not contain a username or password"),
        ("issuer: {url: 'https://idp'}", "jwt[0].issuer.audiences: Required value: at least one"),
        ("issuer: {url: 'https://idp', audiences: [a, b]}", "audienceMatchPolicy must be MatchAny"),
        (
            "issuer: {url: 'https://idp', discoveryURL: 'https://idp/', audiences: [a]}",
            "discoveryURL must be different from URL",
        ),
        (
            "claimMappings: {username: {claim: sub}}",
            "jwt[0].claimMappings.username.prefix: Required value: prefix is required",
        ),
        (
            "claimMappings: {username: {}}",
            "jwt[0].claimMappings.username: Required value: claim or expression is required",
        ),
        ("claimMappings: {username: {expression: claims.email}}", "claims.email_verified must be used"),
        (
            "claimMappings: {username: {expression: nothing}}",
            "compilation failed: ERROR: <input>:1:1: undeclared reference to 'nothing'",
        ),
        (
            "claimValidationRules: [{expression: '1'}]",
            "jwt[0].claimValidationRules[0].expression: Invalid value: \"1\": must evaluate to bool",
        ),
        ("claimValidationRules: [{claim: a, expression: b}]", "claim and expression can't both be set"),
        (
            "claimMappings: {username: {claim: a, prefix: ''}, extra: [{key: x.k8s.io/a, valueExpression: \"'a'\"}]}",
            "reserved for Kubernetes use",
        ),
        ("userValidationRules: [{expression: user.other}]", "undefined field 'other'"),
    ] {
        let why = issuer(more).err().unwrap().to_string();
        assert!(why.contains(expected), "{more}: {why}");
    }
    let why = read("anonymous: {enabled: false, conditions: [{path: /a}]}").err().unwrap().to_string();
    assert!(why.contains("enabled should be set to true when conditions are defined"), "{why}");
}

#[test]
fn flags_describe_one_issuer() {
    let config = OidcConfig {
        issuer_url: "https://idp".to_owned(),
        client_id: "kubernetes".to_owned(),
        username_claim: "sub".to_owned(),
        signing_algorithms: vec!["RS256".to_owned()],
        ..OidcConfig::default()
    };
    assert_eq!(of_flags(&config, &[]).unwrap().issuers.len(), 1);
    let odd = OidcConfig { signing_algorithms: vec!["HS256".to_owned()], ..config };
    assert_eq!(of_flags(&odd, &[]).err().unwrap().to_string(), "oidc: unsupported signing alg: \"HS256\"");
}
