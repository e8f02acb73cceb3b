//! Tests that a token file is reloaded after the agent rejects the token, and which token settings are valid.

use super::*;
use kvdb_core::Options;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn calls_watches_and_keep_alives_read_the_token_again_after_a_refusal() {
    let own = Consul::start(ConsulSetup::default().acl()).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    let rules = r#"key_prefix "app/" { policy = "write" } session_prefix "" { policy = "write" }"#;
    let policy = serde_json::json!({"Name": "app", "Rules": rules}).to_string();
    own.http("PUT", "/v1/acl/policy", policy.as_bytes()).unwrap();
    let issue = || {
        let (_, token) = own.http("PUT", "/v1/acl/token", br#"{"Policies": [{"Name": "app"}]}"#).unwrap();
        let token: serde_json::Value = serde_json::from_slice(&token).unwrap();
        std::fs::write(file.path(), format!("{}\n", token["SecretID"].as_str().unwrap())).unwrap();
        format!("/v1/acl/token/{}", token["AccessorID"].as_str().unwrap())
    };
    let mut token = issue();
    let options = Options::new().set("acl_token_file", file.path().display());
    let store = (kvdb_consul::FACTORY.connect)(own.endpoints(), options).await.unwrap();
    let (key, range) = (Key::from("app/k"), KeyRange::prefix(b"app/"));
    let (lease, _) = store.grant(6 * SOON).await.unwrap();
    // The old token is deleted, or loses its policy. Then Consul hides keys and refuses no list.
    for (method, body) in [("DELETE", ""), ("PUT", "{}")] {
        let mut rotate = || {
            let old = std::mem::replace(&mut token, issue());
            assert_eq!(own.http(method, &old, body.as_bytes()).unwrap().0, 200);
        };
        rotate();
        written(&*store, vec![], put(&key, "1")).await;
        rotate();
        store.keep_alive(&lease).await.unwrap();
        rotate();
        assert_eq!(names(&*store, &range).await, ["app/k"]);
        rotate();
        assert!(store.get_together(std::slice::from_ref(&key)).await.unwrap().unwrap()[0].entry.is_some());
        let mut feed = watch(&*store, range.clone(), None).await;
        rotate();
        own.http("PUT", "/v1/kv/app/k", b"2").unwrap();
        assert_eq!(next_batch(&mut feed).await.1, ["+app/k=2"]);
    }
    own.http("DELETE", &token, b"").unwrap();
    assert_eq!(kind(store.get(&key, &Read::default())).await, ErrorKind::Unauthenticated);
}

#[tokio::test]
#[ignore = "needs: consul; run: gate"]
async fn an_empty_or_missing_token_file_and_two_tokens_are_refused() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let empty = Options::new().set("acl_token_file", file.path().display());
    let missing = Options::new().set("acl_token_file", file.path().join("none").display());
    for (options, text) in
        [(empty.clone(), "is empty"), (missing, "cannot read"), (empty.set("acl_token", "x"), "both")]
    {
        let error = (kvdb_consul::FACTORY.connect)(server().endpoints(), options).await.map(drop).unwrap_err();
        assert!(*error.kind() == ErrorKind::InvalidConfig && error.to_string().contains(text), "{error}");
    }
}

/// A master token can be any text. The agent rejects a token that it doesn't know, even if it allows anonymous requests.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn a_token_can_have_letters_outside_ascii_but_no_line_break() {
    let acl = serde_json::json!({"acl": {"enabled": true, "default_policy": "allow", "tokens": {"master": "clé-鍵"}}});
    let own = Consul::start(ConsulSetup::default().config(acl)).unwrap();
    let connect = |token| (kvdb_consul::FACTORY.connect)(own.endpoints(), Options::new().set("acl_token", token));
    let key = Key::from("k");
    let store = connect("clé-鍵").await.unwrap();
    until("the master token exists", async || store.get(&key, &Read::default()).await.is_ok()).await;
    written(&*store, vec![], put(&key, "1")).await;
    let stranger = connect("clè-鍵").await.unwrap();
    assert_eq!(kind(stranger.get(&key, &Read::default())).await, ErrorKind::Unauthenticated);
    assert_eq!(kind(connect("clé\r\nX-Other: 1")).await, ErrorKind::InvalidConfig);
}
