//! Tests which members count as healthy. Relays in front of one server give each member's reply to `srvr`.

use kvdb_core::MemberInfo;

use super::relay::Relay;
use super::*;

struct Report {
    mode: &'static str,
    zxid: u64,
    nodes: u64,
}

const LEADER: Report = Report { mode: "leader", zxid: 2, nodes: 15 };
const FOLLOWER: Report = Report { mode: "follower", ..LEADER };

async fn members_that_report(reports: [Report; 3]) -> Vec<MemberInfo> {
    let mut relays = Vec::new();
    for Report { mode, zxid, nodes } in reports {
        let relay = Relay::to(server());
        relay.report(format!(
            "Zookeeper version: 3.9.3-c26634f, built on 2024-10-17 23:21 UTC\nLatency min/avg/max: 0/0.0/0\n\
             Received: 1\nSent: 0\nConnections: 1\nOutstanding: 0\nZxid: {zxid:#x}\nMode: {mode}\nNode count: {nodes}\n"
        ));
        relays.push(relay);
    }
    let endpoints: Vec<_> = relays.iter().map(Relay::endpoint).collect();
    ensembles::members(&open_at(&endpoints, &patient()).await).await
}

fn assert_health(members: &[MemberInfo], expected: [bool; 3]) {
    let healthy: Vec<_> = members.iter().map(|member| member.healthy).collect();
    assert_eq!(healthy, expected, "{members:?}");
    assert!(members.iter().all(|member| member.alarms.is_empty() == member.healthy), "{members:?}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_read_only_member_is_unhealthy() {
    let members = members_that_report([LEADER, FOLLOWER, Report { mode: "read-only", ..FOLLOWER }]).await;
    assert_health(&members, [true, true, false]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_member_with_fewer_nodes_at_the_same_zxid_is_unhealthy() {
    let members = members_that_report([LEADER, Report { nodes: 5, ..FOLLOWER }, FOLLOWER]).await;
    assert_health(&members, [true, false, true]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: zookeeper; run: gate"]
async fn a_member_with_fewer_nodes_at_an_older_zxid_is_healthy() {
    let members = members_that_report([LEADER, Report { zxid: 1, nodes: 5, ..FOLLOWER }, FOLLOWER]).await;
    assert_health(&members, [true, true, true]);
}
