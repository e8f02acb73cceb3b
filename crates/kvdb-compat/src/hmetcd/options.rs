use kvdb::{Error, ErrorKind, Options, Result};

use super::DIST_LOCK_KEY;

/// The option for the name of the lock.
const LOCK_NAME: &str = "lock_name";
/// The option that decides whether watches with a callback end when their key is deleted.
const END_ON_DELETE: &str = "end_on_delete";

/// Options of [`open`](super::open).
///
/// The Go package takes a single string, either empty or `name=value&name=value`. It can contain the store's options as
/// well as `lock_name` and `end_on_delete`. Values are not decoded, so use this type if a value contains `&`.
///
/// ```
/// use kvdb_compat::hmetcd::KviOptions;
/// use std::time::Duration;
///
/// let by_text = KviOptions::from("lock_name=nightly&lock_ttl=30s");
/// let typed = KviOptions::new().lock_name("nightly").store(kvdb::Options::new().lock_ttl(Duration::from_secs(30)));
/// assert_eq!(format!("{by_text:?}"), format!("{typed:?}"));
/// ```
#[derive(Clone, Debug, Default, derive_more::From)]
pub struct KviOptions {
    options: Options,
}

/// The settings of a [`super::Kvi`].
#[derive(Clone, Debug)]
pub(super) struct Settings {
    pub(super) lock_name: String,
    pub(super) end_on_delete: bool,
    /// Whether the store's `lock_layout` option is set, in which case only that layout is used.
    pub(super) has_lock_layout: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self { lock_name: DIST_LOCK_KEY.to_owned(), end_on_delete: true, has_lock_layout: false }
    }
}

impl KviOptions {
    /// Creates the default options.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the name of the lock that `dist_lock` takes. Default: [`DIST_LOCK_KEY`].
    #[must_use]
    pub fn lock_name(self, name: &str) -> Self {
        self.set(LOCK_NAME, name)
    }

    /// Sets whether a watch with a callback ends when its key is deleted. Default: true, as documented by the Go package.
    #[must_use]
    pub fn end_on_delete(self, end: bool) -> Self {
        self.set(END_ON_DELETE, &end.to_string())
    }

    /// Sets the options of the store, including `domain`. They replace earlier ones.
    #[must_use]
    pub fn store(self, options: Options) -> Self {
        let own = [LOCK_NAME, END_ON_DELETE];
        let options = own.into_iter().fold(options, |options, name| match self.options.get(name) {
            Some(value) => options.set(name, value),
            None => options,
        });
        Self { options }
    }

    fn set(self, name: &str, value: &str) -> Self {
        Self { options: self.options.set(name, value) }
    }

    /// Returns the settings of a `Kvi`, and the remaining options for the store.
    pub(super) fn split(self) -> Result<(Settings, Options)> {
        let mut settings = Settings::default();
        if let Some(name) = self.options.get(LOCK_NAME) {
            name.clone_into(&mut settings.lock_name);
        }
        if let Some(value) = self.options.get(END_ON_DELETE) {
            settings.end_on_delete = value.parse().map_err(|source: std::str::ParseBoolError| {
                let message = format!("the option `{END_ON_DELETE}` must be `true` or `false`");
                Error::new(ErrorKind::InvalidConfig, message).with_source(source)
            })?;
        }
        Ok((settings, self.options.without(LOCK_NAME).without(END_ON_DELETE)))
    }
}

/// A part without `=` becomes an option without a value. Opening the store then reports it by its name.
impl From<&str> for KviOptions {
    fn from(text: &str) -> Self {
        let pairs = text.split('&').filter(|pair| !pair.is_empty());
        let pairs = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        Self { options: pairs.collect() }
    }
}

impl From<String> for KviOptions {
    fn from(text: String) -> Self {
        text.as_str().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_and_the_typed_form_set_the_same_options() {
        let (settings, store) = KviOptions::from("lock_name=a&end_on_delete=false&timeout=3s").split().unwrap();
        assert_eq!((settings.lock_name.as_str(), settings.end_on_delete), ("a", false));
        assert_eq!(format!("{store:?}"), format!("{:?}", Options::new().set("timeout", "3s")));
        let typed = KviOptions::new().end_on_delete(false).lock_name("a").store(Options::new().set("timeout", "3s"));
        let (typed, store) = typed.split().unwrap();
        assert_eq!((typed.lock_name.as_str(), typed.end_on_delete), ("a", false));
        assert_eq!(store.get("timeout"), Some("3s"));
    }

    #[test]
    fn an_empty_text_sets_nothing() {
        let (settings, store) = KviOptions::from("").split().unwrap();
        assert_eq!((settings.lock_name.as_str(), settings.end_on_delete), (DIST_LOCK_KEY, true));
        assert_eq!(format!("{store:?}"), "{}");
    }
}
