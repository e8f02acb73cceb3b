//! Defines the scenarios in which two versions must interoperate. The peers have the ids `a` and `b`, and each version
//! plays both roles.

use std::time::{Duration, Instant};

use crate::client::{Client, Version};

/// `a` has opened a new store. It holds, watches and writes while `b` opens it, and maybe migrates it.
pub(crate) fn opening(a: Client, open: impl FnOnce() -> Client) {
    for command in ["put n 0", "watch w", "lock", "campaign here", "elected", "add-job one"] {
        a.does(command);
    }
    a.says("claim", "one, try 1");
    let created = a.ask("created n");
    a.send("race n n");
    let b = open();
    b.says("try-lock", "held by a");
    b.send("race n n");
    each_number_is_won_once(&a, &b);
    b.says("created n", &created);
    b.says("leader", "a at here");
    b.does("put w/k 1");
    a.says("event", "w/k=1");
    a.says("leads", "true");
    a.does("finish");
    hand_over(&a, &b);
    hand_over(&b, &a);
}

/// A client can still start after both versions have used the store, as it does in a rollback.
pub(crate) fn reopening(a: &Client) {
    a.says("create w/k 2", "conflict");
    a.does("put w/k 2");
}

/// `a` owns a shared file and is killed. `b` takes the file over with its lock and its watch, and `a` returns as a peer.
pub(crate) fn take_over(a: Client, b: Client, restart: impl FnOnce() -> Client) {
    b.does("watch w");
    b.does("lock");
    a.does("put w/k 1");
    b.says("event", "w/k=1");
    drop(a);
    // A read comes first, because a write to the killed owner would be `Ambiguous`.
    b.says("list", "w/k=1");
    let a = restart();
    a.says("try-lock", "held by b");
    a.does("put w/k 2");
    b.says("event", "w/k=2");
    hand_over(&b, &a);
}

pub(crate) fn keys(a: Client, b: Client) {
    for command in ["put d 1", "put d/e/f 2", "put empty ", "put grün%2F?#/. 3"] {
        a.does(command);
    }
    b.says("list", "d=1 d/e/f=2 empty= grün%2F?#/.=3");
    b.says("create d 0", "conflict");
    b.does("create d/e 4");
    b.does("put d/e/f 5");
    for question in ["created d/e", "modified d/e", "created d/e/f", "modified d/e/f"] {
        a.says(question, &b.ask(question));
    }
    b.does("delete d");
    a.says("list", "d/e=4 d/e/f=5 empty= grün%2F?#/.=3");
    a.says("delete-tree d", "2");
    b.says("list", "empty= grün%2F?#/.=3");
}

pub(crate) fn watches(a: Client, b: Client) {
    a.does("watch w");
    for (write, event) in [("put w/d/k 1", "w/d/k=1"), ("put w/d/k 2", "w/d/k=2"), ("delete w/d/k", "deleted w/d/k")] {
        b.does("put other 0");
        b.does(write);
        a.says("event", event);
    }
}

pub(crate) fn stale_writes(a: Client, b: Client) {
    a.does("put k 0");
    for writes in [&["put k 1"][..], &["put k 1"], &["delete k", "create k 1"]] {
        let seen = a.number("modified k");
        writes.iter().for_each(|write| b.does(write));
        a.says(&format!("put-at k stale {seen}"), "conflict");
    }
    a.does(&format!("put-at k 2 {}", b.number("modified k")));
    b.says("list", "k=2");
}

pub(crate) fn racing_writes(a: Client, b: Client) {
    a.does("put n 0");
    a.send("race n n");
    b.send("race n n");
    each_number_is_won_once(&a, &b);
}

/// Each transaction depends on a key that only the other version writes, and that is absent at first.
pub(crate) fn racing_transactions(a: Client, b: Client) {
    a.send("race x/n y/n");
    b.send("race y/n x/n");
    each_number_is_won_once(&a, &b);
}

fn each_number_is_won_once(a: &Client, b: &Client) {
    let both = format!("{} {}", a.answer(), b.answer());
    let mut won: Vec<usize> = both.split(' ').map(|number| number.parse().unwrap()).collect();
    won.sort_unstable();
    assert_eq!(won, (1..=won.len()).collect::<Vec<_>>());
}

pub(crate) fn lock(a: Client, b: Client) {
    a.does("lock");
    b.says("try-lock", "held by a");
    b.says("try-read", "held by a");
    hand_over(&a, &b);
    a.says("holder", "b");
    b.does("unlock");
    a.does("try-read");
    b.says("try-lock", "held by a");
    b.does("try-read");
}

pub(crate) fn default_id(a: Client, b: Client) {
    let id = a.ask("lock-unnamed");
    b.says("holder", &id);
    b.says("try-lock", &format!("held by {id}"));
    b.says("break", "true");
    a.says("put-fenced", "lock lost");
    a.ask("lock-unnamed");
    b.send("lock");
    a.eventually_says("waiters", "1");
    b.still_waits();
    a.does("unlock");
    assert_eq!(b.answer(), "ok");
}

fn hand_over(holder: &Client, next: &Client) {
    let token = holder.number("token");
    next.send("lock");
    holder.sees_waiting(next, "lock", 2);
    holder.does("put-fenced");
    next.still_waits();
    holder.does("unlock");
    assert_eq!(next.answer(), "ok");
    assert!(next.number("token") > token, "the fencing token does not rise");
    next.does("put-fenced");
}

pub(crate) fn racing_locks(a: Client, b: Client) {
    // Both are connected before one begins.
    a.says("holder", "nobody");
    b.says("holder", "nobody");
    a.send("take-turns 40");
    b.does("take-turns 40");
    assert_eq!(a.answer(), "ok");
    a.says("list", "turns=80");
}

pub(crate) fn election(a: Client, b: Client) {
    a.does("campaign here");
    a.does("elected");
    b.does("campaign there");
    b.says("leader", "a at here");
    b.send("elected");
    a.sees_waiting(&b, "election", 2);
    a.says("leads", "true");
    a.does("resign");
    assert_eq!(b.answer(), "ok");
    a.says("leader", "b at there");
}

pub(crate) fn queue(a: Client, b: Client) {
    b.does("add-job one");
    a.does("add-job two");
    a.says("claim", "one, try 1");
    b.says("claim", "two, try 1");
    b.does("finish");
    b.send("claim");
    a.sees_waiting(&b, "queue/turn", 1);
    a.does("give-back");
    assert_eq!(b.answer(), "one, try 1");
    b.does("finish");
    a.says("list", "");
}

/// The backlog is long enough that the present version keeps its ids on Consul and ZooKeeper.
pub(crate) fn backlog(a: Client, b: Client) {
    for number in 0..140 {
        a.does(&format!("add-job {number}"));
    }
    for number in 0..20 {
        let (one, other) = if number % 5 < 2 { (&a, &b) } else { (&b, &a) };
        let job = format!("{number}, try 1");
        one.says("claim", &job);
        let worker = if number % 3 == 0 {
            one.does("give-back");
            other.says("claim", &job);
            other
        } else {
            one
        };
        worker.does("finish");
    }
}

/// `a` stores the key `why/ID` beside a dead job. `b` reads that key, and deletes it with the job.
pub(crate) fn dead_job(a: Client, b: Client) {
    a.does("add-job one");
    a.says("fail first", "true");
    let dead = b.ask("dead");
    assert!(dead.starts_with("one: first at "), "{dead}");
    a.says("dead", &dead);
    b.does("revive");
    assert!(!a.ask("list").contains("why/"), "the reason outlives the dead job");
    a.says("fail second", "true");
    b.does("discard");
    a.says("list", "");
}

/// `a` stores the three records that have the field `purpose`. `b` lists their kinds, and honours them.
pub(crate) fn purposes(a: Client, b: Client) {
    for command in ["lock-with value", "campaign ", "elected"] {
        a.does(command);
    }
    a.send("claim");
    b.sees_waiting(&a, "queue/turn", 1);
    b.says("kinds", "election=election lock=lock queue/turn=worker");
    b.says("try-lock", "held by a");
    b.does("campaign there");
    b.says("leader", "a at ");
    b.does("add-job one");
    assert_eq!(a.answer(), "one, try 1");
    hand_over(&a, &b);
}

pub(crate) fn killed_holder(a: Client, b: Client) {
    for command in ["lock", "campaign here", "elected", "add-job one"] {
        a.does(command);
    }
    a.says("claim", "one, try 1");
    b.does("campaign there");
    b.send("lock");
    a.sees_waiting(&b, "lock", 2);
    drop(a);
    assert_eq!(b.answer(), "ok");
    b.does("elected");
    b.says("claim", "one, try 2");
}

pub(crate) fn mirror(a: Client, b: Client) {
    a.does("put gone 1");
    a.does("put kept 2");
    a.says("mirror", "began gone=1 kept=2");
    a.does("delete gone");
    a.does("put new 3");
    b.says("mirror", "resumed kept=2 new=3");
    a.does("delete new");
    a.does("put kept 4");
    a.says("mirror", "resumed kept=4");
    // A run without changes can rewrite the position, too.
    b.says("mirror", "resumed kept=4");
    a.does("put kept 5");
    a.says("mirror", "resumed kept=5");
}

/// `b` is refused while `a` runs the job, and then finds the record `once/NAME`. The work ends when the key `go` exists.
pub(crate) fn once(a: Client, b: Client) {
    a.send("once 7");
    b.sees_waiting(&a, "report", 1);
    b.says("once 7", "held by a");
    b.does("put go 1");
    assert_eq!(a.answer(), "ran after None");
    b.says("once 7", "7 done by a");
    b.says("once 8", "ran after Some(7)");
    a.says("once 7", "8 done by b");
}

pub(crate) fn shards(a: Client, b: Client) {
    a.does("join-shards");
    b.eventually_says("owners", "a:80 a:80 a:80 a:80, 4 working");
    b.does("join-shards");
    a.eventually_says("owners", "a:80 a:80 b:80 b:80, 4 working");
    b.does("put stop/a 1");
    a.eventually_says("owners", "b:80 b:80 b:80 b:80, 4 working");
    b.says("owners", "b:80 b:80 b:80 b:80, 4 working");
}

/// `b` joins an established member, and stores the field `peers`. `a` reads that field, and delays the next join.
pub(crate) fn delayed_join(a: Client, b: Client) {
    a.does("join-as first");
    b.eventually_says("is-member first", "true");
    let probation = a.number("probation");
    // A member is established by its age alone.
    std::thread::sleep(Duration::from_millis(probation));
    b.does("join-as second");
    a.eventually_says("is-member second", "true");
    a.says("peers second", "1");
    a.does("join-as third");
    b.eventually_says("is-member third", "true");
    let delay = b.number("joined third") - b.number("joined second");
    // The timer and the wall clock can differ slightly.
    assert!(delay + 1000 >= probation, "the third member joined after {delay} ms instead of {probation} ms");
}

/// `a` leaves a claim with the value `failed`.
pub(crate) fn retrying_job(a: Client, b: Client) {
    b.does("add-job one");
    a.says("claim", "one, try 1");
    b.says("retrying", "0");
    a.says("fail-attempt", "false");
    b.says("retrying", "1");
    b.says("claim", "one, try 2");
}

/// The server forgets the lock of `a`, which may rely on it for 16 s. Both then work in the epoch that one of them has begun.
pub(crate) fn empty_restart(a: Client, b: Client, restart: impl FnOnce()) {
    a.does("lock");
    let token = a.number("token");
    let before = Instant::now();
    restart();
    b.says("holder", "nobody");
    b.does("lock");
    assert!(before.elapsed().as_secs() >= 16 && b.number("token") > token);
    a.says("put-fenced", "lock lost");
    hand_over(&b, &a);
}

/// The released worker is the first idle one.
pub(crate) fn mixed_workers(a: Client, b: Client) {
    let (old, new) = if matches!(a.version, Version::Released) { (a, b) } else { (b, a) };
    new.ask("add-job-in 3600 distant");
    old.does("work");
    old.does("add-job plain");
    old.eventually_says("count done/plain", "1");
    new.does("work");
    new.ask("add-job-in 2 delayed");
    new.eventually_says("count done/delayed", "1");
    for _ in 0..5 {
        old.does("add-job fails-once");
        for _ in 0..8 {
            new.does("add-job plain");
        }
    }
    old.eventually_says("count done/plain", "41");
    old.eventually_says("count done/fails-once", "5");
    new.eventually_says("jobs", "1");
    old.says("jobs", "1");
    new.says("count done/distant", "0");
}

/// The peer compiles against both versions, so it stores these jobs by their keys.
pub(crate) fn job_with_options(a: Client, b: Client) {
    let (old, new) = if matches!(a.version, Version::Released) { (a, b) } else { (b, a) };
    let id = "0000000000000001-00000000";
    for id in [format!("high-{id}"), format!("{id}-t60"), format!("low-{id}-k{:024}", 0)] {
        new.does(&format!("put queue/jobs/{id} options"));
    }
    old.does("work");
    old.does("add-job plain");
    old.eventually_says("count done/plain", "1");
    new.eventually_says("jobs", "3");
    drop(old);
    new.does("work");
    new.eventually_says("count done/options", "3");
}

/// `a` stores `jobs_scheduled/ID`.
pub(crate) fn delayed_job(a: Client, b: Client) {
    let id = a.ask("add-job-in 3600 distant");
    b.says("stats", "0 waiting, 0 claimed, 0 retrying, 1 scheduled");
    cancel_only_job(&b, &id);

    let before = Instant::now();
    a.ask("add-job-in 2 soon");
    finish_only_job(&b, "soon, try 1", before + Duration::from_secs(2));
}

/// `a` stores a job in `jobs-failed/`, and the value `N KEY` in its `tries`.
pub(crate) fn failed_job(a: Client, b: Client) {
    let id = b.ask("add-job-in 0 distant");
    a.says("attempt fail 3600", "distant, try 1");
    b.says("stats", "0 waiting, 1 claimed, 1 retrying, 0 scheduled");
    cancel_only_job(&b, &id);

    b.does("add-job soon");
    a.says("attempt fail 1", "soon, try 1");
    b.says("attempt fail 1", "soon, try 2");
    let before = Instant::now();
    a.says("attempt fail 2", "soon, try 3");
    finish_only_job(&b, "soon, try 4", before + Duration::from_secs(2));
}

/// `a` stores a job in `jobs_scheduled/`, and the value `N KEY` in its `tries`. The snooze does not count, but the failure before it does.
pub(crate) fn snoozed_job(a: Client, b: Client) {
    let id = b.ask("add-job-in 0 distant");
    a.says("attempt snooze 3600", "distant, try 1");
    b.says("stats", "0 waiting, 0 claimed, 0 retrying, 1 scheduled");
    cancel_only_job(&b, &id);

    b.does("add-job soon");
    b.says("attempt fail 1", "soon, try 1");
    let before = Instant::now();
    a.says("attempt snooze 2", "soon, try 2");
    finish_only_job(&b, "soon, try 2", before + Duration::from_secs(2));
}

/// `a` stores the value `+2` in `tries`. If `b` took that for an expired claim, it would first give the job a backoff of an hour.
pub(crate) fn given_back_job(a: Client, b: Client) {
    let id = b.ask("add-job-in 0 one");
    a.says("attempt fail 1", "one, try 1");
    a.says("attempt fail 1", "one, try 2");
    a.says("claim", "one, try 3");
    b.says(&format!("cancel {id}"), "false");
    a.does("give-back");
    b.says("stats", "1 waiting, 0 claimed, 0 retrying, 0 scheduled");
    b.says("attempt fail 3600", "one, try 3");
    cancel_only_job(&a, &id);
}

fn cancel_only_job(client: &Client, id: &str) {
    client.says("jobs", "1");
    client.says(&format!("cancel {id}"), "true");
    assert_no_job_is_left(client);
}

fn assert_no_job_is_left(client: &Client) {
    let keys = client.ask("list");
    assert!(!keys.contains("queue/"), "{keys}");
}

fn finish_only_job(client: &Client, job: &str, due: Instant) {
    // The timer and the wall clock can differ slightly.
    const TOLERANCE: Duration = Duration::from_millis(100);
    client.says("claim", job);
    assert!(Instant::now() + TOLERANCE >= due, "{:?} got the job before it was due", client.version);
    client.does("finish");
    assert_no_job_is_left(client);
}

/// `a` holds a lock with the purpose `job`. `b` honours that lock, stands by, and runs the period when `a` has given up.
pub(crate) fn periodic_job(a: Client, b: Client) {
    a.does("start-replica");
    b.eventually_says("count runs", "1");
    b.says("once 7", "held by a");
    // That call has entered the lock's queue for a moment, and a replica stands by only if the holder is alone.
    b.eventually_says("queued report", "1");
    b.does("start-replica");
    b.says("kinds", "report=lock");
    b.says("list", "runs/a=");
    if b.ask("has-native-txn") == "true" {
        // A standby that recognizes the purpose writes nothing. Any other one enters the queue within about six requests.
        for _ in 0..100 {
            b.says("queued report", "1");
        }
    } else {
        b.eventually_says("queued report", "2");
    }
    b.does("put stop/a 1");
    a.eventually_says("count runs", "2");
    a.does("put go 1");
    a.eventually_says("last-runner", "b");
}

/// `a` records a tick. `b` reads that record and runs the tick that it has missed. Then both share the following ticks.
pub(crate) fn scheduled_job(a: Client, b: Client) {
    let start = |client: &Client, ticks: &[u64]| {
        client.does(&format!("start-schedule {}", Vec::from_iter(ticks.iter().map(u64::to_string)).join(" ")));
    };
    a.does("put once/report 1");
    start(&a, &[1000]);
    b.eventually_says("last-runner", "a");
    a.does("put stop/a 1");
    b.eventually_says("count stopped", "1");
    a.does("delete stop/a");
    a.does("delete stopped/a");

    let soon = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() + 3;
    start(&b, &[1000, 2000]);
    a.eventually_says("count runs/2000", "1");
    for client in [&a, &b] {
        start(client, &[1000, 2000, soon, soon + 3600]);
    }
    a.eventually_says(&format!("count runs/{soon}"), "1");
    a.does("put stop/a 1");
    a.does("put stop/b 1");
    a.eventually_says("count stopped", "2");
    a.says("count runs", "3");

    // `b` must read the record of this repeated run, which has a next tick.
    a.does(&format!("put once/report {}", soon - 1));
    a.says("delete-tree stop", "2");
    start(&a, &[soon, soon + 3600]);
    b.eventually_says(&format!("count runs/{soon}"), "2");
    b.says("once 7", &format!("{soon} done by a"));
}

/// `a` stores the key `why/ID` beside a retrying job.
pub(crate) fn hurried_retry(a: Client, b: Client) {
    let id = b.ask("add-job-in 0 one");
    a.says("attempt fail 3600", "one, try 1");
    let job = b.ask(&format!("job {id}"));
    assert!(job.starts_with("Retrying after Some(1): ") && job.ends_with("the attempt fails"), "{job}");
    b.says(&format!("make-due {id}"), "true");
    finish_only_job(&a, "one, try 2", Instant::now());
}

fn unix_seconds() -> u64 {
    std::time::UNIX_EPOCH.elapsed().unwrap().as_secs()
}

/// `a` stores when it first saw a schedule, and dies before the first tick. `b` starts after that tick.
pub(crate) fn first_tick(a: Client, b: Client) {
    a.says("is-first-seen", "false");
    b.says("is-first-seen", "false");
    let tick = unix_seconds() + 10;
    let start = format!("start-schedule {tick} {}", tick + 3600);
    a.does(&start);
    b.eventually_says("is-first-seen", "true");
    drop(a);
    kvdb_test_helpers::until_blocking("the tick has passed", || unix_seconds() > tick);
    b.does(&start);
    b.eventually_says("last-runner", "b");
    b.says(&format!("count runs/{tick}"), "1");
}

/// `a` stores the field `next`. The schedule of `b` has a missed tick before that one, and another one soon.
pub(crate) fn next_tick(a: Client, b: Client) {
    let distant = unix_seconds() + 3600;
    a.does("put once/report 1");
    a.does(&format!("start-schedule 1000 {distant}"));
    b.eventually_says("last-runner", "a");
    let soon = unix_seconds() + 5;
    b.does(&format!("start-schedule 1000 2000 {soon} {distant}"));
    a.eventually_says(&format!("count runs/{soon}"), "1");
    a.says("count runs/2000", "0");
}

/// `a` parks a hurried job again when it gives the job back.
pub(crate) fn hurried_job(a: Client, b: Client) {
    let id = b.ask("add-job-in 3600 one");
    b.says(&format!("make-due {id}"), "true");
    a.says("claim", "one, try 1");
    a.does("give-back");
    a.says("fail first", "true");
    a.does("revive");
    a.says("claim", "one, try 1");
    a.does("give-back");
    b.says("claim", "one, try 1");
    b.says("fail-attempt", "false");
    finish_only_job(&a, "one, try 2", Instant::now());
}

/// The present code lowers the field `next` while the release is running the job.
pub(crate) fn earlier_tick(a: Client, b: Client) {
    let (old, new) = if matches!(a.version, Version::Released) { (a, b) } else { (b, a) };
    old.does("put once/report 1");
    old.does(&format!("start-schedule 1000 {}", unix_seconds() + 7200));
    new.eventually_says("count runs", "1");
    new.eventually_says("queued report", "0");
    let recorded = new.number("modified once/report");
    old.send("once 2000");
    new.sees_waiting(&old, "report", 1);
    new.does(&format!("start-schedule 1000 {}", unix_seconds() + 3600));
    kvdb_test_helpers::until_blocking("the tick is lowered", || new.number("modified once/report") > recorded);
    new.does("put go 1");
    assert_eq!(old.answer(), "ran after Some(1000)");
    old.says("count runs", "1");
}

/// `a` stores the field `selection` in the position. The source of `b` has the same address, but another `compat` option.
pub(crate) fn mirror_selection(a: Client, b: Client) {
    a.does("put kept 1");
    a.says("mirror", "began kept=1");
    a.does("put kept 2");
    let refusal = b.ask("mirror-from compat portworx");
    assert!(refusal.contains("that others wrote"), "{refusal}");
    b.says("mirror", "resumed kept=2");
}

/// `a` stores the field `trim_slashes` in the position. With the other value, `b` refuses to overwrite a key.
pub(crate) fn mirror_trimming(a: Client, b: Client) {
    a.does("put kept 1");
    a.says("mirror-to trim_slashes true", "began kept=1");
    a.does("put kept 2");
    let refusal = b.ask("mirror-to trim_slashes false");
    assert!(refusal.contains("`trim_slashes` has changed"), "{refusal}");
    b.says("mirror-to trim_slashes true", "resumed kept=2");
}

/// `a` stores the field `own` in the position, from which `b` can tell the copies from another writer's keys.
pub(crate) fn mirror_ownership(a: Client, b: Client) {
    a.does("put copied 1");
    a.does("put changed 2");
    a.says("mirror", "began changed=2 copied=1");
    a.does("put-copy changed theirs");
    a.does("delete copied");
    a.does("delete changed");
    a.does("put new 3");
    b.says("mirror", "resumed changed=theirs new=3");
}
