//! Tests cancelled calls, and replies that are lost or late.

use super::*;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_dropped_call_never_gets_the_reply_of_another() {
    let server = Server::start(&[]);
    let way = server.proxy();
    let store = open(&address(&way), &plain()).await.unwrap();
    for key in ["dropped", "awaited"] {
        write(&store, key, key).await.unwrap();
    }
    for dropped in 1..20 {
        way.stall();
        let calls = join_all((0..dropped).map(|_| read(&store, "dropped")));
        timeout(Duration::from_millis(5), calls).await.unwrap_err();
        way.heal().unwrap();
        assert_eq!(read(&store, "awaited").await.unwrap().unwrap(), "awaited");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_write_without_a_reply_is_ambiguous_and_is_not_repeated() {
    let server = Server::start(&[]);
    let way = server.proxy();
    let kv = connect(&address(&way), &plain()).await;
    let direct = connect(&server.endpoint, &plain()).await;
    kv.put("a", "1").await.unwrap();
    way.drop_replies(LONG);
    let lose_reply = async {
        until("the write is applied", async || value(&direct, "a").await.unwrap() == "2").await;
        until("its reply is swallowed", async || way.bytes_swallowed() > 0).await;
        way.heal().unwrap();
    };
    let (written, ()) = tokio::join!(kv.put("a", "2").into_future(), lose_reply);
    assert_eq!(written.unwrap_err().retry(), Retry::Ambiguous);
    assert_eq!(kv.get("a").await.unwrap().unwrap().version, Some(2));
}

/// On one thread, the connection's task has seen the reset before the sleep ends.
#[tokio::test]
#[ignore = "needs: redis; run: gate"]
async fn a_write_that_was_not_sent_is_safe_to_retry() {
    let server = Server::start(&[]);
    let way = server.proxy();
    let store = open(&address(&way), &plain()).await.unwrap();
    write(&store, "a", "1").await.unwrap();
    way.cut().unwrap();
    until("the connection is reset", async || way.open() == 0).await;
    sleep(Duration::from_millis(100)).await;
    assert_eq!(write(&store, "a", "2").await.unwrap_err().retry(), Retry::Safe);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: redis; run: gate"]
async fn a_watch_delivers_what_was_written_while_it_was_cut_off() {
    let server = Server::start(&[]);
    let way = server.proxy();
    let kv = connect(&address(&way), &plain()).await;
    let direct = connect(&server.endpoint, &plain()).await;
    let mut watch = kv.watch_tree("a").on_gap(OnGap::Fail).await.unwrap();
    way.cut().unwrap();
    fill(&direct, "a", 600, b"1", None).await;
    direct.delete("a/000000").await.unwrap();
    way.heal().unwrap();
    for number in 0..600 {
        assert_eq!(next(&mut watch).await.unwrap(), format!("+a/{number:06}"));
    }
    assert_eq!(next(&mut watch).await.unwrap(), "-a/000000");

    way.cut().unwrap();
    direct.put("a/missed", "1").await.unwrap();
    for _ in 0..24 {
        direct.put("other", vec![7; 500 * 1024]).await.unwrap();
    }
    way.heal().unwrap();
    assert!(matches!(next(&mut watch).await.unwrap_err().kind(), ErrorKind::Compacted { .. }));
}
