//! Tests that a list with a limit doesn't make the server read the rest of the range.

use super::*;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs: postgres; run: gate"]
async fn a_limited_list_reads_no_more_of_a_long_range() {
    let config = owner();
    let store = open(server(), &config).await;
    for hundred in 0..5 {
        let ops = (0..100).map(|number| put(&format!("k{hundred}{number:02}"), "", None)).collect();
        store.commit(&Batch { guards: Vec::new(), ops }).await.unwrap();
    }
    let page = |reverse| format!("$.list('k', 'l', NULL, false, 3, 100000, {reverse}, 0)");
    let in_txn = |kind| {
        let conditions = ["'{}'"; 7].join(", ");
        format!(
            "$.write(false, '{{0}}', '{{t}}', {conditions}, '{{1}}', '{{t}}', '{{{kind}}}', '{{k}}', '{{l}}', '{{NULL}}', '{{3}}', '{{0}}')"
        )
    };
    for (call, first) in [(page(false), "k000"), (page(true), "k499"), (in_txn(3), "k000"), (in_txn(4), "k499")] {
        let sql = format!(
            "BEGIN; SELECT encode(key, 'escape') FROM {call} WHERE part = 2; \
             SELECT pg_stat_get_xact_tuples_returned('$.head_pkey'::regclass); COMMIT"
        );
        let reply = server().psql(0, "postgres", &sql.replace('$', &config.schema)).unwrap();
        let lines: Vec<&str> = reply.lines().collect();
        assert_eq!((lines.len(), lines[0]), (4, first), "{call}: {reply}");
        assert!(lines[3].parse::<u32>().unwrap() < 10, "{call} read {} keys", lines[3]);
    }
}
