//! Measures with SLOWLOG how long scripts keep a server with 100,000 keys busy.
//!
//! `KVDB_SLOWLOG=1 cargo test --workspace --test redis -- --ignored --nocapture slowlog` prints the figures. Without the
//! variable, the same steps run once with few keys.

use kvdb_core::txn::Span;
use redis::Value;

use super::*;

const KIB: usize = 1024;

/// Prints the times of the scripts since the last report.
fn report(server: &Server, step: &str) {
    let log: Vec<Vec<Value>> = server.ask("SLOWLOG GET -1");
    let is_script = |entry: &&Vec<Value>| match &entry[3] {
        Value::Array(words) => matches!(&words[0], Value::BulkString(name) if name.starts_with(b"EVAL")),
        _ => false,
    };
    let millis = |entry: &Vec<Value>| if let Value::Int(micros) = entry[2] { micros as f64 / 1000.0 } else { 0.0 };
    let mut times: Vec<f64> = log.iter().filter(is_script).map(millis).collect();
    times.sort_by(f64::total_cmp);
    match times.last() {
        Some(longest) => {
            let median = times[times.len() / 2];
            println!("{step:<44} {:>5} above 1 ms, median {median:>5.1} ms, longest {longest:>5.1} ms", times.len());
        }
        None => println!("{step:<44}     0 above 1 ms"),
    }
    server.run("SLOWLOG RESET");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn the_largest_calls_work() {
    let is_measured = std::env::var_os("KVDB_SLOWLOG").is_some();
    let keys = if is_measured { 100_000 } else { 1000 };
    let rounds = if is_measured { 5 } else { 1 };
    let server = Server::start(&["slowlog-log-slower-than 1000", "slowlog-max-len 100000"]);
    let kv = connect(&server.endpoint, &plain()).await;
    let span = || Span::TextPrefix("part/".to_owned());

    fill(&kv, "tree", keys, &[7; 100], None).await;
    report(&server, "fill, 500 keys in a batch");
    assert_eq!(kv.list("tree").await.unwrap().len(), keys);
    report(&server, "list");
    assert_eq!(kv.list("tree").names().await.unwrap().len(), keys);
    assert_eq!(kv.count("tree").await.unwrap(), keys as u64);
    report(&server, "names and count");

    for _ in 0..rounds {
        let lease = kv.lease(LONG).await.unwrap();
        fill(&kv, "part", 2000, &[7; 900], Some(&lease.id)).await;
        report(&server, "fill a lease, 500 keys of 900 bytes");
        kv.txn().then(txn::list(span())).await.unwrap().or_err().unwrap();
        report(&server, "list 2,000 of them in a transaction");
        kv.revoke(&lease.id).await.unwrap();
        report(&server, "revoke the lease with 2,000 keys");
        let lease = kv.lease(LONG).await.unwrap();
        fill(&kv, "part", 1000, &[7; 1800], Some(&lease.id)).await;
        server.run("SLOWLOG RESET");
        kv.txn().then(txn::delete_all(span())).await.unwrap().or_err().unwrap();
        report(&server, "delete 1,000 of them in a transaction");
        for _ in 0..2 {
            let puts = (0..512).map(|number| txn::put(format!("part/{number}"), vec![7; 2000]).lease(&lease.id));
            puts.fold(kv.txn(), |all, put| all.then(put)).await.unwrap().or_err().unwrap();
        }
        report(&server, "write and replace 512 keys and 1 MiB");
        for _ in 0..2 {
            for number in 0..4 {
                kv.put(&format!("part/large{number}"), vec![7; 512 * KIB]).await.unwrap();
            }
        }
        report(&server, "write and replace values of 512 KiB");
        kv.list("part").await.unwrap();
        kv.delete_tree("part").await.unwrap();
        report(&server, "list and delete all of these");
    }

    assert_eq!(kv.delete_tree("tree").await.unwrap(), keys as u64);
    report(&server, "delete the tree");

    for first in (0..keys).step_by(500) {
        let names: Vec<_> = (first..first + 500).map(|number| format!("tree/{number:06}")).collect();
        join_all(names.iter().map(async |name| kv.put(name, [7; 100]).ttl(10 * LONG).await.unwrap())).await;
    }
    report(&server, "fill, each key with a lease");
    // Moves all deadlines into the past, except that of the permanent member.
    let deadlines = part("deadlines");
    let leases: Vec<Vec<u8>> = server.ask(&format!("ZRANGE {deadlines} (0 (+inf BYSCORE"));
    let mut expire = redis::cmd("ZADD");
    leases
        .iter()
        .fold(expire.arg(&deadlines), |all, lease| all.arg(1).arg(lease))
        .exec(&mut server.connection())
        .unwrap();
    until("all have expired", async || kv.count("tree").await.unwrap() == 0).await;
    report(&server, "all leases end together");
}
