//! Tests opening snapshots of Redis servers that a release has written to.

use kvdb_servers::{Redis, RedisSetup};

use crate::fixture::{Store, bytes};

pub(crate) fn opens_whole(name: &str) {
    let server = Redis::start(RedisSetup::default()).unwrap();
    let member = server.member(0).unwrap();
    member.kill().unwrap();
    std::fs::write(server.redis_dir(0).join("dump.rdb"), bytes(name)).unwrap();
    member.restart().unwrap();
    Store::at(server.uri()).assert_whole(name);
}
