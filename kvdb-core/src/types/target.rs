use std::ops::Bound;

/// The keys of a list, a deletion or a watch, relative to the domain of the handle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Target<'a> {
    /// One key.
    Key(&'a str),
    /// A directory: all keys below the prefix, but not the key with the same name. `""` means the whole domain.
    Tree(&'a str),
    /// All keys between two bounds, in the order of their bytes.
    Range(Bound<&'a str>, Bound<&'a str>),
    /// All keys that begin with this text: `vol` covers `vol`, `vol-1` and `vol/a`. `""` means the whole domain.
    TextPrefix(&'a str),
}

impl Target<'_> {
    /// Returns the key, the prefix, or the start of a range, for messages.
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Self::Key(name) | Self::Tree(name) | Self::TextPrefix(name) => name,
            Self::Range(Bound::Included(start) | Bound::Excluded(start), _) => start,
            Self::Range(Bound::Unbounded, _) => "",
        }
    }
}
