//! The *marks* with which `#[test]` functions declare what they need and when they run, such as
//! `#[ignore = "needs: postgres, pgbouncer; run: soak-timing"]`. `tests/README.md` explains the words.

use std::fmt;

use anyhow::{Context as _, Result, bail, ensure};
use serde::Deserialize;

use crate::stores::Stores;

/// The gate, or one phase of the soak.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "kebab-case")]
pub enum Run {
    Gate,
    SoakTiming,
    SoakFloods,
    SoakLoad,
    /// No run has the test. Only a person or a script starts it, by its name.
    Manual,
}

impl Run {
    /// The phases in their order. A test with a short deadline would fail beside a flood.
    pub const SOAK: [Self; 3] = [Self::SoakTiming, Self::SoakFloods, Self::SoakLoad];

    /// Returns the name of a phase of the soak, which is the value of `KVDB_TEST_PHASE`.
    pub fn phase(self) -> Option<&'static str> {
        match self {
            Self::SoakTiming => Some("timing"),
            Self::SoakFloods => Some("floods"),
            Self::SoakLoad => Some("load"),
            Self::Gate | Self::Manual => None,
        }
    }
}

impl fmt::Display for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Gate => "gate",
            Self::SoakTiming => "soak-timing",
            Self::SoakFloods => "soak-floods",
            Self::SoakLoad => "soak-load",
            Self::Manual => "manual",
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Need {
    /// A store, with its first server if it has one.
    Store(String),
    /// The servers of all stores.
    Servers,
    /// A store's additional server, such as pgbouncer.
    Server(String),
    Linux,
    Root,
    /// User namespaces.
    Unshare,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mark {
    pub needs: Vec<Need>,
    pub run: Run,
}

impl Mark {
    /// Parses the reason of an `#[ignore]` attribute.
    pub fn parse(reason: &str, stores: &Stores) -> Result<Self> {
        let mut needs = Vec::new();
        let mut rest = reason;
        if let Some((words, after)) = reason.strip_prefix("needs: ").and_then(|text| text.split_once("; ")) {
            needs = words.split(", ").map(|word| Need::parse(word, stores)).collect::<Result<_>>()?;
            rest = after;
        }
        let has_server = needs.iter().any(|need| matches!(need, Need::Server(_)));
        let has_store = needs.iter().any(|need| matches!(need, Need::Store(_) | Need::Servers));
        ensure!(has_store || !has_server, "name the server's store too, or `./test STORE` would leave the test out");
        let word = rest.strip_prefix("run: ").context("expected `needs: WORD, WORD; run: WORD` or `run: WORD`")?;
        Ok(Self { needs, run: serde_json::from_value(word.into())? })
    }
}

impl Need {
    fn parse(word: &str, stores: &Stores) -> Result<Self> {
        let owned = word.to_owned();
        Ok(match word {
            "linux" => Self::Linux,
            "root" => Self::Root,
            "servers" => Self::Servers,
            "unshare" => Self::Unshare,
            _ if stores.names().contains(&owned) => Self::Store(owned),
            _ if stores.additional_servers().any(|server| server == word) => Self::Server(owned),
            _ => {
                let listed: Vec<String> =
                    stores.names().into_iter().chain(stores.additional_servers().cloned()).collect();
                bail!("unknown need `{word}`, expected one of linux, root, servers, unshare, {}", listed.join(", "))
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(reason: &str) -> Result<Mark> {
        Mark::parse(reason, &Stores::parse("memory|\npostgres|postgres|13\npostgres|pgbouncer|1"))
    }

    #[test]
    fn a_mark_has_optional_needs_and_one_run() {
        let needs = vec![Need::Store("postgres".into()), Need::Server("pgbouncer".into()), Need::Root];
        let mark = parse("needs: postgres, pgbouncer, root; run: soak-timing").unwrap();
        assert_eq!(mark, Mark { needs, run: Run::SoakTiming });
        for run in [Run::Gate, Run::Manual].into_iter().chain(Run::SOAK) {
            assert_eq!(parse(&format!("run: {run}")).unwrap(), Mark { needs: Vec::new(), run });
        }
    }

    #[test]
    fn anything_else_is_an_error_that_shows_the_right_words() {
        for (reason, hint) in [
            ("", "run: WORD"),
            ("needs PostgreSQL: ./test postgres", "run: WORD"),
            ("needs: postgres", "run: WORD"),
            ("run: gate; needs: postgres", "soak-floods"),
            ("run: soak", "soak-floods"),
            ("needs: postgress; run: gate", "pgbouncer"),
            ("needs: ; run: gate", "pgbouncer"),
            ("needs: pgbouncer; run: gate", "store too"),
        ] {
            let error = parse(reason).unwrap_err().to_string();
            assert!(error.contains(hint), "{reason}: {error}");
        }
    }
}
