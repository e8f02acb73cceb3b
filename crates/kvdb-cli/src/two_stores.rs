//! The two stores of `diff` and `mirror`. A password or token in the environment is meant for one server, so it goes to
//! both only if both URIs ask for it.

use kvdb::StoreUri;
use kvdb::backend::registry::Environment;
use kvdb::options::is_secret;
use tracing::subscriber::{NoSubscriber, with_default};

use crate::failure::Failure;
use crate::store::parse;

const READ_ENV: &str = "read_env";

/// The URIs to connect to.
#[derive(Debug)]
pub(crate) struct TwoStores {
    pub(crate) first: String,
    pub(crate) second: String,
}

impl TwoStores {
    /// Keeps the environment's secret from a store whose URI doesn't ask for it, if the other URI does.
    ///
    /// # Errors
    /// Fails if a URI is invalid, or if the URIs don't show which server a secret is meant for.
    pub(crate) fn new(first: &str, second: &str) -> Result<Self, Failure> {
        let mut stores = Self { first: first.to_owned(), second: second.to_owned() };
        let environment = Environment::of_process();
        let first = Login::new(parse(first)?, &environment);
        let second = Login::new(parse(second)?, &environment);
        let is_shared = first.secrets.iter().any(|secret| second.secrets.contains(secret));
        if !is_shared || first.has_same_server_as(&second) || (first.is_asked_for && second.is_asked_for) {
            return Ok(stores);
        }
        if first.is_asked_for && second.reads_only_secrets {
            stores.second = second.uri.set(READ_ENV, "false").reveal();
        } else if second.is_asked_for && first.reads_only_secrets {
            stores.first = first.uri.set(READ_ENV, "false").reveal();
        } else {
            return Err(Failure::Usage(format!(
                "a password or token in the environment would go to both {} and {}; add `{READ_ENV}=true` to the URI of \
                 each store that should get it, and `{READ_ENV}=false` to any other",
                first.uri.describe(),
                second.uri.describe()
            )));
        }
        Ok(stores)
    }
}

/// What a store takes from the environment.
struct Login {
    uri: StoreUri,
    /// The passwords and tokens, or the paths of their files.
    secrets: Vec<String>,
    /// Whether the URI names a user or sets `read_env=true`.
    is_asked_for: bool,
    /// Whether the store can ignore the environment without losing a TLS setting.
    reads_only_secrets: bool,
}

impl Login {
    fn new(uri: StoreUri, environment: &Environment) -> Self {
        let has_password = uri.option("password").or(uri.option("password_file")).is_some();
        let has_user = uri.option("username").or(uri.option("user")).is_some_and(|name| !name.is_empty());
        let read_env = uri.option(READ_ENV).map(|text| text.eq_ignore_ascii_case("true"));
        let mut own = uri.options().without("domain").without(READ_ENV);
        if has_password {
            // Reading the file here would use up a pipe.
            own = own.without("password_file").set("password", "");
        }
        let read = || (uri.conventions().environment)(&uri.endpoints(), own.clone(), environment).ok();
        // Errors and warnings are reported when the store is opened.
        let complete = (read_env != Some(false)).then(|| with_default(NoSubscriber::new(), read)).flatten();
        let complete = complete.unwrap_or_else(|| own.clone());
        let mut secrets = Vec::new();
        let mut reads_only_secrets = true;
        for (name, value) in complete.iter().filter(|(name, _)| own.get(name).is_none()) {
            if is_secret(name.trim_end_matches("_file")) {
                secrets.push(value.to_owned());
            } else if name != "username" {
                reads_only_secrets = false;
            }
        }
        if !has_password && complete.get("username").is_some_and(|name| !name.is_empty()) {
            secrets.extend(environment.get("KVDB_PASSWORD").map(str::to_owned));
        }
        Self { is_asked_for: has_user || read_env == Some(true), uri, secrets, reads_only_secrets }
    }

    fn has_same_server_as(&self, other: &Self) -> bool {
        self.uri.describe() == other.uri.describe() && self.uri.endpoints() == other.uri.endpoints()
    }
}
