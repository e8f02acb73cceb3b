//! Tests reading a password file again after the server has rejected the password.

use kvdb_core::Secret;
use kvdb_net::Credential;
use tempfile::NamedTempFile;

#[test]
fn a_refused_password_is_replaced_only_when_its_file_changes() {
    for text in ["example\n", "\u{feff}example\r\n", "example\n \n"] {
        let file = NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        let password = Credential::new(Secret::from_file(&file).unwrap(), Some(file.path().to_owned()));
        assert!(!password.reload(&password.current()), "{text:?}");
        assert_eq!(password.current().reveal(), "example");

        std::fs::write(&file, "\u{feff}next").unwrap();
        assert!(password.reload(&password.current()));
        assert_eq!(password.current().reveal(), "next");
    }
}
