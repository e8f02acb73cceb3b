//! Tests that the fields of `PostgresConfig` take effect and are checked, as the options of a URI are.

use kvdb_core::ErrorKind;

use super::shared_server::sql;
use super::*;

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn on_write_creates_the_store_with_the_first_write() {
    let config = with!(owner(), create = Create::OnWrite);
    let exists = || sql(server(), &config, "SELECT to_regnamespace('@') IS NOT NULL");
    let store = open(server(), &config).await;
    assert_eq!(get(&store, "a").await, None);
    assert_eq!(exists(), "f");
    write(&store, "a", "1").await;
    assert_eq!(exists(), "t");
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn the_fields_of_a_login_take_effect() {
    let server = Postgres::start(PostgresSetup::default().auth()).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    let anonymous = || with!(owner(), password = None);
    assert_eq!(refused(&server.endpoints(), &anonymous()).await, ErrorKind::Unauthenticated);

    std::fs::write(&file, Postgres::OWNER.1).unwrap();
    let store = with!(anonymous(), password_file = Some(file.path().to_owned())).open(&server.endpoints()).await;
    store.unwrap().get(&"a".into(), &Read::default()).await.unwrap();

    std::fs::write(&file, format!("*:*:*:*:{}", Postgres::OWNER.1)).unwrap();
    write(&open(&server, &with!(anonymous(), passfile = Some(file.path().to_owned()))).await, "a", "1").await;

    let error = refused(&server.endpoints(), &with!(owner(), options = Some("-c no_such_setting=1".to_owned()))).await;
    assert!(error.message().contains("no_such_setting"), "{error}");

    let mut config = owner();
    config.hostaddr = Some("127.0.0.1".to_owned());
    config.port = Some(server.member(0).unwrap().port().to_string());
    write(&PostgresBackend::open(&["db.invalid:1".to_owned()], &config).await.unwrap(), "a", "1").await;
}

#[tokio::test]
#[ignore = "needs: postgres; run: gate"]
async fn invalid_fields_are_refused_by_name() {
    for (config, says) in [
        (with!(owner(), password_file = Some("password".into())), "`password_file`, not both"),
        (with!(owner(), port = Some("1,2,3".to_owned())), "`port`"),
        (with!(owner(), keepalives_idle = Duration::from_millis(500)), "`keepalives_idle`"),
    ] {
        let error = config.open(&server().endpoints()).await.unwrap_err();
        assert!(error == ErrorKind::InvalidConfig && error.message().contains(says), "{error}");
    }
}
