//! Decides what one agent's result means for a request that other agents could serve, too.

use kvdb_core::{Error, ErrorKind, Result, Retry};

use crate::connection::route::LEADER;
use crate::connection::{ApiRequest, Reply};
use crate::error::{NEEDS_SERVER, has_text, is_rerouted};

/// How an attempt at one agent has ended.
pub(super) enum Outcome {
    /// The agent has replied, perhaps with an error that any other agent would return too. Later requests go to this agent.
    Replied(Result<Reply>),
    /// The client abandoned the attempt, because its connection is dead or it prefers another agent. The request starts
    /// over, unless an attempt at another agent is still open.
    Rerouted(Error),
    /// The attempt had no effect, and a lookup has found more addresses in the meantime. The request starts over with them.
    NewAgents(Error),
    /// The agent is unreachable, and the attempt had no effect. The request continues at the next agent.
    AgentFailed(Error),
    /// The agent is unreachable, but the request must not go to another one. Either it may have been applied, or it is a blocking
    /// query that has timed out. Another agent would hold that query just as long, so its watch would not notice the outage.
    RequestFailed(Error),
    /// The agent is healthy, but only a server can do this. The request continues at the next agent.
    Declined(Error),
    /// The agent timed out waiting for a leader. The request fails, because the other agents would wait just as long.
    NoQuorum(Error),
    /// The agent reports that it knows no leader, so the next one is asked. A write would wait for a leader at this agent, and
    /// could not be sent elsewhere in the meantime.
    Leaderless,
}

impl Outcome {
    /// Classifies a result. `has_next_agent` is whether any agent is left that hasn't been asked.
    pub(super) fn of(
        request: &ApiRequest,
        result: Result<Reply>,
        has_new_agents: impl FnOnce() -> bool,
        has_next_agent: bool,
    ) -> Self {
        let error = match result {
            Ok(reply) => {
                let knows_no_leader = request.path == LEADER && reply.body.trim_ascii() == b"\"\"";
                return if knows_no_leader && has_next_agent { Self::Leaderless } else { Self::Replied(Ok(reply)) };
            }
            Err(error) => error,
        };
        if is_rerouted(&error) {
            return Self::Rerouted(error);
        }
        if has_text(&error, NEEDS_SERVER) {
            return Self::Declined(error);
        }
        let had_no_effect = error.retry() == Retry::Safe;
        if had_no_effect && has_new_agents() {
            return Self::NewAgents(error);
        }
        let may_try_next_agent = had_no_effect && !(request.hold.is_some() && error == ErrorKind::Timeout);
        match error.kind() {
            ErrorKind::NoQuorum => Self::NoQuorum(error),
            ErrorKind::Unavailable | ErrorKind::Timeout if may_try_next_agent => Self::AgentFailed(error),
            ErrorKind::Unavailable | ErrorKind::Timeout => Self::RequestFailed(error),
            _ => Self::Replied(Err(error)),
        }
    }
}
