//! Words and quoted text as etcdctl reads them, which follows the rules for strings in Go.

/// More than any operation has.
const MOST_WORDS: usize = 32;

/// The rest of a line.
#[derive(Debug)]
pub(super) struct Line<'a> {
    rest: &'a str,
}

/// A word of an operation.
#[derive(Debug)]
pub(super) struct Word {
    pub(super) bytes: Vec<u8>,
    /// Whether the word was quoted. A quoted word is never an option.
    pub(super) quoted: bool,
}

impl<'a> Line<'a> {
    pub(super) fn new(text: &'a str) -> Self {
        Self { rest: text.trim() }
    }

    /// Describes the remaining input for an error message.
    pub(super) fn found(&self) -> String {
        match self.rest.chars().next() {
            Some(_) => format!("`{}`", crate::output::brief(self.rest.as_bytes())),
            None => "the end of the line".to_owned(),
        }
    }

    /// Consumes a run of ASCII letters.
    pub(super) fn name(&mut self) -> &'a str {
        self.take_until(|c| !c.is_ascii_alphabetic())
    }

    /// Consumes the text before the first character that matches `ends`.
    fn take_until(&mut self, ends: impl Fn(char) -> bool) -> &'a str {
        let (text, rest) = self.rest.split_at(self.rest.find(ends).unwrap_or(self.rest.len()));
        self.rest = rest;
        text
    }

    /// Consumes `sign` if it comes next, and returns whether it did.
    pub(super) fn take(&mut self, sign: &str) -> bool {
        let rest = self.rest.trim_start().strip_prefix(sign);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    pub(super) fn expect(&mut self, sign: &str) -> Result<(), String> {
        if self.take(sign) { Ok(()) } else { Err(format!("expected `{sign}`, found {}", self.found())) }
    }

    pub(super) fn end(&self) -> Result<(), String> {
        if self.rest.trim().is_empty() {
            Ok(())
        } else {
            Err(format!("expected the end of the line, found {}", self.found()))
        }
    }

    /// Consumes a double-quoted string, or a backquoted string, which has no escapes.
    pub(super) fn quoted(&mut self, what: &str) -> Result<Vec<u8>, String> {
        self.rest = self.rest.trim_start();
        if self.rest.starts_with('"') {
            return self.double();
        }
        if self.rest.starts_with('`') {
            return self.plain('`');
        }
        Err(format!("expected {what}, found {}", self.found()))
    }

    /// Splits the rest into words, as a shell does.
    pub(super) fn words(mut self) -> Result<Vec<Word>, String> {
        let mut words = Vec::new();
        loop {
            self.rest = self.rest.trim_start();
            let (bytes, quoted) = match self.rest.chars().next() {
                None => return Ok(words),
                Some(_) if words.len() == MOST_WORDS => {
                    return Err(format!(
                        "expected at most {MOST_WORDS} words; put quotes around a value with whitespace"
                    ));
                }
                Some('"') => (self.double()?, true),
                Some(quote @ '\'') => (self.plain(quote)?, true),
                Some(_) => (self.take_until(char::is_whitespace).as_bytes().to_vec(), false),
            };
            if quoted && self.rest.chars().next().is_some_and(|c| !c.is_whitespace()) {
                return Err(format!("expected whitespace after the quotes, found {}", self.found()));
            }
            words.push(Word { bytes, quoted });
        }
    }

    /// Consumes a string enclosed in `quote`, without processing escapes.
    fn plain(&mut self, quote: char) -> Result<Vec<u8>, String> {
        let inside = self.rest.strip_prefix(quote).unwrap_or(self.rest);
        let (text, rest) = inside.split_once(quote).ok_or_else(|| format!("expected a closing quote {quote}"))?;
        self.rest = rest;
        Ok(text.as_bytes().to_vec())
    }

    /// Consumes a double-quoted string and decodes its escapes.
    fn double(&mut self) -> Result<Vec<u8>, String> {
        let mut bytes = Vec::new();
        let mut rest = self.rest.strip_prefix('"').unwrap_or(self.rest).chars();
        loop {
            match rest.next() {
                None => return Err("expected a closing quote \"".to_owned()),
                Some('"') => {
                    self.rest = rest.as_str();
                    return Ok(bytes);
                }
                Some('\\') => escape(&mut rest, &mut bytes)?,
                Some(c) => text(c, &mut bytes),
            }
        }
    }
}

/// Decodes the escape that follows a backslash.
fn escape(rest: &mut std::str::Chars<'_>, bytes: &mut Vec<u8>) -> Result<(), String> {
    let unknown = "expected one of the escapes \\n \\t \\r \\a \\b \\f \\v \\\" \\\\ \\xHH \\OOO \\uHHHH \\UHHHHHHHH";
    let byte = match rest.next() {
        Some('n') => b'\n',
        Some('t') => b'\t',
        Some('r') => b'\r',
        Some('a') => 0x07,
        Some('b') => 0x08,
        Some('f') => 0x0c,
        Some('v') => 0x0b,
        Some('"') => b'"',
        Some('\\') => b'\\',
        Some('x') => number(rest, 2, 16).and_then(|byte| u8::try_from(byte).ok()).ok_or(unknown)?,
        Some(first @ '0'..='7') => {
            let (high, low) = first.to_digit(8).zip(number(rest, 2, 8)).ok_or(unknown)?;
            u8::try_from(high * 64 + low).map_err(|_| unknown)?
        }
        Some(letter @ ('u' | 'U')) => {
            text(number(rest, if letter == 'u' { 4 } else { 8 }, 16).and_then(char::from_u32).ok_or(unknown)?, bytes);
            return Ok(());
        }
        _ => return Err(unknown.to_owned()),
    };
    bytes.push(byte);
    Ok(())
}

fn text(c: char, bytes: &mut Vec<u8>) {
    bytes.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes());
}

/// Takes a number of exactly `count` digits.
fn number(rest: &mut std::str::Chars<'_>, count: usize, base: u32) -> Option<u32> {
    (0..count).try_fold(0_u32, |number, _| number.checked_mul(base)?.checked_add(rest.next()?.to_digit(base)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_are_those_of_go() {
        let text = r#""\n\t\r\a\b\f\v\"\\\x00\xff\101\u00fc\U0001F600ü""#;
        let mut expected = b"\n\t\r\x07\x08\x0c\x0b\"\\\0\xffA".to_vec();
        expected.extend_from_slice("ü😀ü".as_bytes());
        assert_eq!(Line::new(text).quoted("").unwrap(), expected);
        for text in [r#""\400""#, r#""\8""#, r#""\x1""#, r#""\U00110000""#, r#""\""#] {
            assert!(Line::new(text).quoted("").is_err(), "{text}");
        }
    }

    #[test]
    fn words_are_split_as_a_shell_does() {
        let words = Line::new("  put 'a \\n'  \"b c\" it's \"\" ").words().unwrap();
        let words: Vec<_> = words.iter().map(|word| (std::str::from_utf8(&word.bytes).unwrap(), word.quoted)).collect();
        assert_eq!(words, [("put", false), ("a \\n", true), ("b c", true), ("it's", false), ("", true)]);
        assert!(Line::new("'a'b").words().is_err());
    }
}
