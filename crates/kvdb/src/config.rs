//! A store as a part of an app's configuration.

use std::fmt;

use kvdb_core::{Error, ErrorKind, Handle, Operation, Options, Result};
use serde::de::value::{MapAccessDeserializer, SeqAccessDeserializer};
use serde::de::{self, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

use crate::StoreUri;

/// The settings for opening a store, in a form that you can embed in your application's configuration.
///
/// It holds either a URI or the arguments to [`new`](crate::new). You can deserialize it from a URI string or from a
/// table with the fields below. Unknown fields are rejected. The `Debug` output hides passwords and tokens.
///
/// ```
/// # #[tokio::main] async fn main() -> anyhow::Result<()> {
/// #[derive(serde::Deserialize)]
/// struct Settings {
///     store: kvdb::StoreConfig,
/// }
///
/// let by_parts = r#"{"store": {"name": "mem", "domain": "app", "endpoints": [], "options": {"timeout": 3}}}"#;
/// for file in [by_parts, r#"{"store": "mem:?domain=app"}"#] {
///     let settings: Settings = serde_json::from_str(file)?;
///     let kv = settings.store.open().await?;
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct StoreConfig {
    /// A URI for [`connect`](crate::connect), to use instead of `name` and `endpoints`. Its options override `options`.
    pub uri: Option<String>,
    /// The backend name, such as `etcdv3`.
    pub name: String,
    /// The prefix under which all keys are stored.
    pub domain: String,
    /// The server addresses, or a file path. This field deserializes from a list or a comma-separated string.
    pub endpoints: Vec<String>,
    /// The store's options. Add any callbacks here before you call [`StoreConfig::open`].
    pub options: Options,
}

impl StoreConfig {
    /// Creates a configuration from the same arguments as [`new`](crate::new), but also accepts owned types such as
    /// `Vec<String>` and `HashMap`.
    pub fn new(
        name: impl Into<String>,
        domain: impl Into<String>,
        endpoints: impl IntoIterator<Item = impl Into<String>>,
        options: impl Into<Options>,
    ) -> Self {
        let endpoints = endpoints.into_iter().map(Into::into).collect();
        Self { uri: None, name: name.into(), domain: domain.into(), endpoints, options: options.into() }
    }

    /// Opens the store.
    ///
    /// # Errors
    /// Returns `InvalidConfig` if neither `uri` nor `name` is set, if `uri` is combined with `name` or `endpoints`, or
    /// if `uri` and `domain` specify different domains. It can also fail for the same reasons as
    /// [`connect`](crate::connect).
    ///
    /// If you set `uri`, you can also put a default `domain` in `options`. It is ignored if the URI or the `domain`
    /// field specifies a domain. Without `uri`, that option is rejected.
    ///
    /// # Cancel safety
    /// This method is cancel safe. If you drop the future, no connection or file is left open.
    pub async fn open(&self) -> Result<Handle> {
        let invalid = |message| Err(Error::new(ErrorKind::InvalidConfig, message).with_operation(Operation::Connect));
        let Some(uri) = &self.uri else {
            if self.name.is_empty() {
                return invalid("set `uri`, or `name` with the kind of store");
            }
            return crate::connect::open(&self.name, &self.domain, self.endpoints.clone(), self.options.clone()).await;
        };
        if !self.name.is_empty() || !self.endpoints.is_empty() {
            return invalid("set `uri`, or `name` and `endpoints`, but not both");
        }
        let mut options = self.options.clone();
        if !self.domain.is_empty() {
            if StoreUri::parse(uri).is_ok_and(|uri| uri.option("domain").is_some_and(|other| other != self.domain)) {
                return invalid("`uri` and `domain` name different domains; remove one of them");
            }
            options = options.set("domain", &self.domain);
        }
        crate::connect_with(uri, options).await
    }
}

/// Parses a store URI, such as one given on the command line.
impl std::str::FromStr for StoreConfig {
    type Err = Error;

    fn from_str(uri: &str) -> Result<Self> {
        StoreUri::parse(uri)?;
        Ok(Self { uri: Some(uri.to_owned()), ..Self::default() })
    }
}

impl fmt::Debug for StoreConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let uri =
            self.uri.as_ref().map(|uri| StoreUri::parse(uri).map_or("(invalid)".to_owned(), |uri| uri.to_string()));
        // A URI may be in the wrong field, and an endpoint can be a URL with a user or with options.
        let shown = |text: &String| if text.contains(['@', '=']) { "(hidden)".to_owned() } else { text.clone() };
        f.debug_struct("StoreConfig")
            .field("uri", &uri)
            .field("name", &shown(&self.name))
            .field("domain", &self.domain)
            .field("endpoints", &Vec::from_iter(self.endpoints.iter().map(shown)))
            .field("options", &self.options)
            .finish()
    }
}

#[derive(Deserialize)]
#[serde(remote = "StoreConfig", deny_unknown_fields)]
struct Fields {
    #[serde(default, alias = "url")]
    uri: Option<String>,
    #[serde(default)]
    name: String,
    #[serde(default)]
    domain: String,
    #[serde(default, deserialize_with = "endpoints")]
    endpoints: Vec<String>,
    #[serde(default)]
    options: Options,
}

impl<'de> Deserialize<'de> for StoreConfig {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(UriOrFields)
    }
}

struct UriOrFields;

impl<'de> Visitor<'de> for UriOrFields {
    type Value = StoreConfig;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the URI of a store, or a table with `name`, `domain`, `endpoints` and `options`")
    }

    fn visit_str<E: de::Error>(self, uri: &str) -> Result<StoreConfig, E> {
        uri.parse().map_err(E::custom)
    }

    fn visit_map<A: MapAccess<'de>>(self, fields: A) -> Result<StoreConfig, A::Error> {
        Fields::deserialize(MapAccessDeserializer::new(fields))
    }
}

fn endpoints<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    from.deserialize_any(Endpoints)
}

struct Endpoints;

impl<'de> Visitor<'de> for Endpoints {
    type Value = Vec<String>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of endpoints, or one text with commas between them")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Vec<String>, E> {
        Ok(text.split(',').map(str::trim).filter(|endpoint| !endpoint.is_empty()).map(str::to_owned).collect())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, list: A) -> Result<Vec<String>, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(list))
    }
}
