//! Tests starting real Redis servers and injecting faults into them.

use kvdb_servers::{Redis, RedisSetup, Tls};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;

use crate::until_blocking;

#[test]
#[ignore = "needs: redis; run: gate"]
fn a_killed_server_keeps_its_keys_only_with_fsync() {
    for (setup, kept) in [(RedisSetup::default(), ""), (RedisSetup::default().fsync(), "1")] {
        let redis = Redis::start(setup).unwrap();
        redis.redis(0, &["SET", "a", "1"]).unwrap();
        redis.restart().unwrap();
        assert_eq!(redis.redis(0, &["GET", "a"]).unwrap(), kept);
    }
}

#[test]
#[ignore = "needs: redis; run: gate"]
fn a_replica_lags_while_the_proxy_of_its_primary_stalls() {
    let redis = Redis::start(RedisSetup::default().nodes(2).auth().tls(Tls::Mutual)).unwrap();
    assert_eq!(redis.leader().unwrap(), 0);
    let primary = redis.member(0).unwrap();
    primary.peer_proxy().unwrap().stall();
    redis.redis(0, &["SET", "a", "1"]).unwrap();
    assert_eq!(redis.redis(1, &["GET", "a"]).unwrap(), "");
    primary.peer_proxy().unwrap().heal().unwrap();
    until_blocking("the replica has the key", || redis.redis(1, &["GET", "a"]).unwrap() == "1");
    let refusal = redis.redis(1, &["SET", "a", "2"]).unwrap_err();
    assert!(refusal.to_string().contains("READONLY"), "{refusal}");
}

#[test]
#[ignore = "needs: redis; run: gate"]
fn a_user_on_the_unix_socket_has_only_its_keys() {
    let redis = Redis::start(RedisSetup::default().user("~mine:* +@all").unix_socket()).unwrap();
    let mut socket = UnixStream::connect(redis.redis_socket(0)).unwrap();
    write!(socket, "AUTH {} {}\r\nSET mine:a 1\r\nSET a 1\r\n", Redis::USER.0, Redis::USER.1).unwrap();
    let replies: Vec<String> = BufReader::new(socket).lines().take(3).map(Result::unwrap).collect();
    assert!(replies[..2] == ["+OK", "+OK"] && replies[2].starts_with("-NOPERM"), "{replies:?}");
}
