//! The server of the page, and its routes.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use axum::extract::{DefaultBodyLimit, State};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::Redirect;
use axum::routing::{get, post};
use axum::{Json, Router, middleware};
use kvdb::prelude::*;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use crate::access::{self, Access};
use crate::changes::{self, Changes};
use crate::{browse, coordination, history, queues, values};

/// The path, the type and the content of each built-in file.
const ASSETS: &[(&str, &str, &str)] = &[
    ("", "text/html; charset=utf-8", include_str!("../assets/index.html")),
    ("style.css", "text/css", include_str!("../assets/style.css")),
    ("main.js", "text/javascript", include_str!("../assets/main.js")),
    ("common.js", "text/javascript", include_str!("../assets/common.js")),
    ("json.js", "text/javascript", include_str!("../assets/json.js")),
    ("tree.js", "text/javascript", include_str!("../assets/tree.js")),
    ("value.js", "text/javascript", include_str!("../assets/value.js")),
    ("editor.js", "text/javascript", include_str!("../assets/editor.js")),
    ("history.js", "text/javascript", include_str!("../assets/history.js")),
    ("tables.js", "text/javascript", include_str!("../assets/tables.js")),
    ("locks.js", "text/javascript", include_str!("../assets/locks.js")),
    ("queues.js", "text/javascript", include_str!("../assets/queues.js")),
    ("members.js", "text/javascript", include_str!("../assets/members.js")),
];

/// A page that listens on the loopback interface. It only reads, unless [`Page::writable`] is set.
#[derive(Debug)]
pub struct Page {
    listener: TcpListener,
    app: App,
}

/// What all requests share.
#[derive(Debug)]
pub(crate) struct App {
    pub(crate) kv: Handle,
    pub(crate) changes: Changes,
    pub(crate) access: Access,
    title: String,
}

pub(crate) type AppState = State<Arc<App>>;

impl Page {
    /// Listens on `port` of 127.0.0.1, or on any free port if it is 0. `title` is displayed, so keep secrets out of it.
    ///
    /// # Errors
    /// Returns an I/O error if binding fails, for example because the port is in use.
    pub async fn bind(kv: &Handle, title: &str, port: u16) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
        let access = Access::new(listener.local_addr()?.port());
        let app = App { kv: kv.clone(), changes: Changes::default(), access, title: title.to_owned() };
        Ok(Self { listener, app })
    }

    /// Sets whether the page can create, edit and delete keys, break locks, and retry or cancel jobs.
    #[must_use]
    pub const fn writable(mut self, is_writable: bool) -> Self {
        self.app.access.allows_writes = is_writable;
        self
    }

    /// Returns the address of the page. It has a random token: everybody who knows it can use the page from this machine.
    #[must_use]
    pub fn url(&self) -> String {
        self.app.access.url()
    }

    /// Serves the page until the future is dropped.
    ///
    /// # Errors
    /// Returns any I/O error from the HTTP server.
    pub async fn serve(self) -> io::Result<()> {
        let app = Arc::new(self.app);
        let root = app.access.root();
        let to_root = Redirect::temporary(&root);
        let path = |name: &str| format!("{root}{name}");
        let assets = ASSETS.iter().fold(Router::new(), |router, (name, kind, content)| {
            router.route(&path(name), get(async move || ([(CONTENT_TYPE, *kind)], *content)))
        });
        let router = assets
            // The page's links are relative, so its address must end with a slash.
            .route(root.trim_end_matches('/'), get(to_root))
            .route(&path("api/store"), get(store))
            .route(&path("api/changes"), get(changes::next))
            .route(&path("api/keys"), get(browse::keys))
            .route(&path("api/value"), get(values::read).put(values::write).delete(values::delete))
            .route(&path("api/history"), get(history::read))
            .route(&path("api/diff"), post(history::compare))
            .route(&path("api/locks"), get(coordination::locks).delete(coordination::break_lock))
            .route(&path("api/domains"), get(coordination::lock_domains))
            .route(&path("api/queues"), get(queues::names))
            .route(&path("api/queue"), get(queues::counts))
            .route(&path("api/jobs"), get(queues::jobs).post(queues::make_due).delete(queues::cancel))
            .route(&path("api/job"), get(queues::job_value).delete(queues::cancel_running))
            .route(&path("api/pause"), post(queues::pause).delete(queues::resume))
            .route(&path("api/dead"), post(queues::revive))
            .route(&path("api/members"), get(coordination::members))
            .fallback((StatusCode::NOT_FOUND, "there is no such page: open the address that `kvdb ui` has printed"))
            // JSON escaping can expand one byte to six, and a diff needs two values.
            .layer(DefaultBodyLimit::max(16 * values::TEXT_BYTES))
            .layer(middleware::from_fn_with_state(Arc::clone(&app), access::guard))
            .with_state(Arc::clone(&app));
        tokio::select! {
            served = axum::serve(self.listener, router).into_future() => served,
            () = app.changes.follow(&app.kv) => Ok(()),
        }
    }
}

async fn store(State(app): AppState) -> Json<Value> {
    let has = |capability| app.kv.capabilities().contains(capability);
    Json(json!({
        "title": app.title,
        "domain": app.kv.info().domain,
        "writable": app.access.allows_writes,
        "history": has(Capabilities::WATCH_RESUME),
    }))
}
