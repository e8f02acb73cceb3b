//! Tests that the member list reports the health of servers that the agent's gossip doesn't show, because the token
//! can't read nodes or the servers are in another datacenter.

use super::*;
use kvdb_core::{AdminReply, AdminRequest, Secret};

/// Returns how many servers are healthy, and how many there are.
async fn healthy(store: &ConsulBackend) -> (usize, usize) {
    let reply = store.admin(&AdminRequest::ListMembers { within: Some(SOON) }).await.unwrap();
    let AdminReply::Members(members) = reply else { panic!("no members") };
    (members.values().filter(|member| member.healthy && !member.version.is_empty()).count(), members.len())
}

async fn operator(own: &Consul, agent: usize) -> ConsulBackend {
    // A new cluster refuses policies until it has left the legacy mode of ACLs.
    until("tokens can be made", async || own.token_with("").is_ok()).await;
    let acl_token = Some(Secret::new(own.token_with(r#"operator = "read""#).unwrap()));
    open_at(&own.endpoints()[agent..=agent], &with!(ConsulConfig::default(), acl_token = acl_token)).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: consul; run: gate"]
async fn a_token_that_reads_no_nodes_sees_the_health_of_the_servers() {
    let own = Consul::start(ConsulSetup::default().acl()).unwrap();
    assert_eq!(healthy(&operator(&own, 0).await).await, (1, 1));
}

mod deployments {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs: consul; run: soak-timing"]
    async fn a_second_datacenter_is_healthy_through_a_server_and_a_client_agent() {
        let [first, _second] = Consul::two_datacenters(ConsulSetup::default()).unwrap();
        let config = with!(ConsulConfig::default(), datacenter = Some("dc2".into()));
        for agent in [&first, &first.client_agent().unwrap()] {
            assert_eq!(healthy(&open_at(&agent.endpoints(), &config).await).await, (1, 1));
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs: consul; run: soak-timing"]
    async fn a_token_that_reads_no_nodes_sees_a_dead_server() {
        let keep = serde_json::json!({"autopilot": {"cleanup_dead_servers": false}});
        let own = Consul::start(ConsulSetup::default().acl().nodes(3).config(keep)).unwrap();
        let leader = own.leader().unwrap();
        let store = operator(&own, leader).await;
        assert_eq!(healthy(&store).await, (3, 3));
        own.member((leader + 1) % 3).unwrap().kill().unwrap();
        let noticed = async {
            while healthy(&store).await != (2, 3) {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        tokio::time::timeout(3 * SOON, noticed).await.unwrap();
    }
}
