//! Consul's probes neither pile up behind a silent DNS, nor take a slow lookup for a failed agent.

use std::thread::sleep;
use std::time::Duration;

use super::Site;
use crate::command::finish;

const HOSTS: &str = "a.test:PORT,b.test:PORT,c.test:PORT";

#[test]
#[ignore = "needs: consul, root; run: soak-timing"]
fn a_long_dns_outage_leaves_no_backlog_of_connections_to_consul() {
    let site = Site::start("consul");
    site.ok(HOSTS, &["put", "k", "first"]);
    let _watch = site.spawn(HOSTS, &["watch", "k", "--current"]);
    site.until_logged("first");
    site.dns.zone().losses = usize::MAX;
    site.proxy.reset();
    sleep(Duration::from_secs(45));
    site.ok("127.0.0.1:PORT", &["put", "k", "second"]);

    let before = site.proxy.connections();
    site.dns.zone().losses = 0;
    site.until_logged("second");
    // Each waiting lookup is repeated within this time, and then connects.
    sleep(Duration::from_secs(10));
    let opened = site.proxy.connections() - before;
    // Six probes of each of the three agents may have been waiting, beside the watch's own requests.
    assert!(opened <= 45, "{opened} connections");
}

#[test]
#[ignore = "needs: consul, root; run: soak-timing"]
fn locks_on_consul_survive_slow_lookups_of_several_names() {
    let site = Site::start("consul");
    site.dns.slow_down();
    let hold = |number| {
        let arguments = ["lock", &format!("lock-{number}"), "--", "sleep", "40"];
        site.dns.command(&site.uri(HOSTS), &arguments).spawn().unwrap()
    };
    let holders = Vec::from_iter((0..12).map(hold));
    let lost = Vec::from_iter(holders.into_iter().map(finish).filter(|ran| ran.code != 0));
    assert!(lost.len() <= 1, "{lost:?}");
}
