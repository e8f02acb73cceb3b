//! Tests for all calls: deadlines, retries, and writes with an unknown outcome.

mod ambiguous_writes;
mod app_calls;
mod bursts;
mod concurrent;
mod deadline;
mod outage;
mod retry;
mod runtimes;

use crate::harness::tables::Group;

pub(crate) const TABLES: &[&[Group]] = &[app_calls::TESTS, TESTS];

tests! {
    EveryStore {
        "10.1 every call ends at its deadline when the store stalls" => deadline::every_call;
        "10.1 no put of a burst is applied after it was reported as safe to retry", tags(Heavy, NotSimulated, NotWrapped) => bursts::unsent;
        "10.3 reads are tried again while the store cannot be reached" => retry::reads;
        "10.4 a guarded write whose reply is lost is never its own conflict" => ambiguous_writes::reply_lost;
        "10.9 an outage is reported once when it is noticed and once when it is over" => outage::reported;
        "10.10 a handle works on a thread without a runtime", tags(NeedsThreads) => runtimes::without;
        "10.12 calls time out with the cause while the handle's runtime is idle", needs(LEASES), tags(NeedsThreads) => runtimes::idle;
        "10.11 after its runtime has ended, every call returns that as an error, and locks are lost", tags(NeedsThreads) => runtimes::ended;
        "10.14 concurrent gets each return their own key" => concurrent::gets;
        "10.14 concurrent puts each have their own condition and revision" => concurrent::puts;
        "10.14 a write that fails does not fail concurrent ones", needs(LEASES) => concurrent::failures;
    }
    EachKind {
        "10.1 the deadline bounds one page, not the whole list" => deadline::of_a_page;
        "10.1 calls that time out do not block the next one" => deadline::next_call;
        "10.3 writes that were certainly not sent are retried, and applied once" => retry::writes;
        "10.3 permanent errors are not retried" => retry::hopeless;
        "10.3 an unguarded write that may have been sent is not retried" => retry::ambiguous;
        "10.4 a guarded write that did not arrive is made again" => ambiguous_writes::not_arrived;
        "10.4 a guarded write that another client has undone is not applied again", needs(WATCH_RESUME), tags(NeedsThreads) => ambiguous_writes::undone;
        "10.4 a guarded write is not applied again by its late first attempt", needs(WATCH_RESUME|LEASES) => ambiguous_writes::late;
        "10.4 equal bytes of another writer never prove a write", tags(NeedsThreads) => ambiguous_writes::equal_bytes;
        "10.4 a write under a lease of its own is proved by it", needs(TTL) => ambiguous_writes::own_lease;
        "10.4 an unguarded write whose reply is lost is Ambiguous and applied once" => ambiguous_writes::unguarded;
        "10.4 a guarded write that gets no reply in time is Ambiguous" => ambiguous_writes::no_reply;
    }
    Simulator {
        "10.1 the handle's deadline holds where a call has none" => deadline::of_the_handle;
        "10.1 the deadline is 10 s unless set" => deadline::default;
        "10.3 retries use a backoff and end at the deadline" => retry::back_off;
    }
}
