use std::ops::Bound;

/// Selects the keys to list, delete or watch. Keys are relative to the handle's domain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Target<'a> {
    /// One key.
    Key(&'a str),
    /// All keys below a directory, excluding the key with the directory's own name. `""` selects the whole domain.
    Tree(&'a str),
    /// All keys between two bounds, in byte order.
    Range(Bound<&'a str>, Bound<&'a str>),
    /// All keys that begin with a string. For example, `vol` matches `vol`, `vol-1` and `vol/a`. `""` selects the whole
    /// domain.
    TextPrefix(&'a str),
}

impl Target<'_> {
    /// Returns the key, the prefix or the start of the range, for use in messages.
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Self::Key(name) | Self::Tree(name) | Self::TextPrefix(name) => name,
            Self::Range(Bound::Included(start) | Bound::Excluded(start), _) => start,
            Self::Range(Bound::Unbounded, _) => "",
        }
    }
}
