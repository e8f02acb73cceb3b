//! Tests which node a session belongs to.

use kvdb_core::{Capabilities, Secret};
use serde_json::Value;

use super::gateway::Gateway;
use super::*;

async fn node_of_a_session(consul: &Consul, store: &ConsulBackend) -> String {
    let (lease, _) = store.grant(SOON).await.unwrap();
    let (_, info) = consul.http("GET", &format!("/v1/session/info/{lease}"), b"").unwrap();
    serde_json::from_slice::<Value>(&info).unwrap()[0]["Node"].as_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn sessions_belong_to_a_node_without_an_agent_if_the_token_allows_it() {
    let own = Consul::start(ConsulSetup::default().acl()).unwrap();
    let agent = own.members()[0].name().to_owned();
    let any_session = r#"session_prefix "" { policy = "write" }"#;
    for (rules, node) in [
        (any_session.to_owned(), agent.as_str()),
        (format!(r#"{any_session} node "kvdb" {{ policy = "write" }}"#), "kvdb"),
        // The node exists by now.
        (any_session.to_owned(), "kvdb"),
        (format!(r#"session "{agent}" {{ policy = "write" }}"#), agent.as_str()),
    ] {
        let config = with!(ConsulConfig::default(), acl_token = Some(Secret::new(own.token_with(&rules).unwrap())));
        let store = open_at(&own.endpoints(), &config).await;
        for _ in 0..2 {
            assert_eq!(node_of_a_session(&own, &store).await, node, "{rules}");
        }
    }
}

/// A mock replies as a newer client agent does.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn a_session_that_a_client_agent_refuses_is_created_at_a_server() {
    let client = Gateway::start();
    client.reply(|path| {
        path.contains("/create").then_some((500, "cross datacenter lock must be created at server agent"))
    });
    let error = client.open(&ConsulConfig::default()).await.grant(SOON).await.unwrap_err();
    assert!(error == ErrorKind::Unsupported(Capabilities::LEASES) && error.message().contains("a server"), "{error}");
    let store = open_at(&[client.endpoints(), server().endpoints()].concat(), &ConsulConfig::default()).await;
    assert_eq!(node_of_a_session(server(), &store).await, "kvdb");
}
