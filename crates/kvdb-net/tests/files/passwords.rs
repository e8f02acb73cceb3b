//! Tests that after a password is rejected, kvdb also tries the file's content as earlier releases read it, including a
//! byte order mark or trailing whitespace.

use kvdb_core::Secret;
use kvdb_net::Credential;
use tempfile::NamedTempFile;

fn file(text: &str) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    file
}

fn password(file: &NamedTempFile) -> Credential {
    Credential::new(Secret::from_file(file).unwrap(), Some(file.path().to_owned()))
}

#[test]
fn a_refused_password_is_tried_as_the_releases_read_its_file() {
    for (text, released) in [("\u{feff}example\r\n", "\u{feff}example"), ("example\n \n", "example\n ")] {
        let (file, both) = (file(text), ["example", released].map(Secret::new));
        let password = password(&file);
        for refused in both.iter().cycle().take(3) {
            assert_eq!(password.current().reveal(), refused.reveal());
            assert_eq!(password.spellings(), both);
            assert!(password.reload(refused));
        }
        std::fs::write(&file, "\u{feff}next").unwrap();
        assert!(password.reload(&password.current()));
        assert_eq!(password.current().reveal(), "next");
    }
}

#[test]
fn a_token_and_an_ordinary_password_have_one_spelling() {
    let (marked, ordinary) = (file("\u{feff}example\r\n"), file("example\r\n\n"));
    for credential in [Credential::from_file(marked.path()).unwrap(), password(&ordinary)] {
        assert_eq!(credential.spellings(), [Secret::new("example")]);
        assert!(!credential.reload(&credential.current()));
    }
}
