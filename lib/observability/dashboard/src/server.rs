//! Serves the page at a loopback address.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, Query, State};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::{Json, Router};
use data_encoding::HEXLOWER;
use serde_json::json;
use tokio::net::{TcpListener, ToSocketAddrs};
use tokio::sync::{Mutex, MutexGuard};
use tombolo_daemon::seam::clock::unix_ms;

use crate::charts::Charts;
use crate::drill::{self, Drills};
use crate::history::History;
use crate::picture::{PageQuery, picture};
use crate::{Clusterset, Readiness, guard, proofs, risks};

/// Largest body of a request, bytes: a few names.
const BODY_MAX: usize = 4 << 10;

/// The processes are asked at most this often within a window, however many browsers show the page.
const POLLS_PER_WINDOW: u32 = 15;

/// They are asked this often without a browser, so that a page that opens has rates, charts and failovers at once.
const UNWATCHED_POLLS_PER_WINDOW: u32 = 3;

/// The page may load and call only its own address, and no other page may contain it.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; base-uri 'none'; \
                      form-action 'none'; frame-ancestors 'none'";

/// The dashboard, before it is served.
#[derive(Debug)]
pub struct Page {
    listener: TcpListener,
    port: u16,
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    secret: String,
    /// Leads to the page once. None after that.
    invitation: parking_lot::Mutex<Option<String>>,
    clusterset: Box<dyn Clusterset>,
    observed: Mutex<Observed>,
    risks: Mutex<Option<KnownRisks>>,
    drills: Drills,
}

/// The last answer of the brokers.
#[derive(Debug)]
struct KnownRisks {
    at: Instant,
    readiness: Readiness,
    refusals: Vec<String>,
}

/// What the processes have reported.
#[derive(Debug)]
struct Observed {
    history: History,
    charts: Charts,
    updated: Option<Instant>,
}

impl Page {
    /// Listens at `address`. With the port 0, the system chooses one. Browsers must call 127.0.0.1 in any case.
    ///
    /// # Errors
    /// If the port is in use.
    pub async fn bind(address: impl ToSocketAddrs, clusterset: Box<dyn Clusterset>) -> io::Result<Self> {
        let listener = TcpListener::bind(address).await?;
        let shared = Shared {
            secret: new_secret(),
            invitation: parking_lot::Mutex::default(),
            observed: Mutex::new(Observed {
                history: History::new(clusterset.window()),
                charts: Charts::default(),
                updated: None,
            }),
            clusterset,
            risks: Mutex::default(),
            drills: Drills::default(),
        };
        Ok(Self {
            port: listener.local_addr()?.port(),
            listener,
            shared: Arc::new(shared),
        })
    }

    /// The address of the page, with its secret.
    #[must_use]
    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}/{}/", self.port, self.shared.secret)
    }

    /// An address that leads to the page once. It is for the arguments of a browser, which all users of the machine can read.
    #[must_use]
    pub fn invitation(&self) -> String {
        format!(
            "http://127.0.0.1:{}/{}",
            self.port,
            self.shared.invitation.lock().insert(new_secret())
        )
    }

    /// Serves until it is dropped.
    ///
    /// # Errors
    /// If the listener fails.
    pub async fn serve(self) -> io::Result<()> {
        let router = Router::new()
            .fallback(answer)
            .layer(DefaultBodyLimit::max(BODY_MAX));
        let served = axum::serve(self.listener, router.with_state(Arc::clone(&self.shared)));
        tokio::select! {
            served = served.into_future() => served,
            never = self.shared.keep_observing() => match never {},
        }
    }
}

fn new_secret() -> String {
    HEXLOWER.encode(&rand::random::<[u8; 16]>())
}

async fn answer(
    State(shared): State<Arc<Shared>>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let is_invitation = |secret: &mut String| guard::check(secret, &method, uri.path(), &headers) == Ok("");
    let is_invited = shared.invitation.lock().take_if(is_invitation).is_some();
    let mut response = match guard::check(&shared.secret, &method, uri.path(), &headers) {
        found if is_invited || found == Ok("") => {
            Redirect::to(&format!("/{}/", shared.secret)).into_response()
        }
        Ok(path) => shared.route(&method, path, &uri, &body).await,
        Err(reason) => (StatusCode::FORBIDDEN, reason).into_response(),
    };
    let fixed = [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::CACHE_CONTROL, "no-store"),
        (header::REFERRER_POLICY, "same-origin"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    response
        .headers_mut()
        .extend(fixed.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}

impl Shared {
    async fn route(self: Arc<Self>, method: &Method, path: &str, uri: &Uri, body: &[u8]) -> Response {
        let file = |kind: &str, text: &'static str| {
            (
                [(header::CONTENT_TYPE, format!("text/{kind}; charset=utf-8"))],
                text,
            )
                .into_response()
        };
        let done = |result: Result<(), String>| {
            result
                .map_err(|reason| (StatusCode::BAD_REQUEST, reason))
                .into_response()
        };
        match (method, path) {
            (&Method::GET, "/") => file("html", include_str!("../assets/page.html")),
            (&Method::GET, "/page.css") => file("css", include_str!("../assets/page.css")),
            (&Method::GET, "/page.js") => file("javascript", include_str!("../assets/page.js")),
            (&Method::GET, "/elements.js") => file("javascript", include_str!("../assets/elements.js")),
            (&Method::GET, "/graph.js") => file("javascript", include_str!("../assets/graph.js")),
            (&Method::GET, "/layout.js") => file("javascript", include_str!("../assets/layout.js")),
            (&Method::GET, "/map.js") => file("javascript", include_str!("../assets/map.js")),
            (&Method::GET, "/charts.js") => file("javascript", include_str!("../assets/charts.js")),
            (&Method::GET, "/picture") => self.picture(&Query::try_from_uri(uri).unwrap_or_default()).await,
            (&Method::GET, "/risks") => self.risks(&Query::try_from_uri(uri).unwrap_or_default()).await,
            (&Method::POST, "/drill") => done(self.clusterset.command().and_then(|tombolo| {
                let wanted = serde_json::from_slice(body)
                    .map_err(|error| format!("The drill is not valid: {error}"))?;
                self.drills.start(&tombolo, &wanted)
            })),
            (&Method::POST, "/drill/stop") => {
                done(async { drill::stop(&self.clusterset.command()?).await }.await)
            }
            _ => (StatusCode::NOT_FOUND, "there is no such page").into_response(),
        }
    }

    async fn picture(&self, Query(wanted): &Query<PageQuery>) -> Response {
        let window = self.clusterset.window();
        let observed = self.observe(window / POLLS_PER_WINDOW).await;
        let mut picture = picture(&observed.history.state, wanted);
        picture["charts"] = observed.charts.json(Instant::now());
        picture["window_seconds"] = json!(window.as_secs());
        picture["drill"] =
            json!({ "progress": self.drills.progress(), "unavailable": self.clusterset.command().err() });
        Json(picture).into_response()
    }

    /// The brokers send their whole state for this, so they are asked only for a browser, and once in a window.
    async fn risks(&self, Query(wanted): &Query<PageQuery>) -> Response {
        let mut last = self.risks.lock().await;
        let known = match last
            .take()
            .filter(|known| known.at.elapsed() < self.clusterset.window())
        {
            Some(known) => known,
            None => KnownRisks {
                readiness: self.clusterset.readiness().await,
                refusals: self.clusterset.refusals().await,
                at: Instant::now(),
            },
        };

        let known = last.insert(known);
        let mut answer = match &known.readiness.risks {
            Ok(items) => risks::rows(items, &wanted.filter),
            Err(reason) => json!({ "unavailable": reason }),
        };
        answer["proofs"] = match &known.readiness.proofs {
            Ok(items) => proofs::rows(items, &wanted.filter),
            Err(reason) => json!({ "unavailable": reason }),
        };
        answer["refusals"] = json!(known.refusals);
        Json(answer).into_response()
    }

    async fn keep_observing(&self) -> Infallible {
        let pause = self.clusterset.window() / UNWATCHED_POLLS_PER_WINDOW;
        loop {
            drop(self.observe(pause).await);
            tokio::time::sleep(pause).await;
        }
    }

    /// Asks the processes, unless their last answers are younger than `max_age`.
    async fn observe(&self, max_age: Duration) -> MutexGuard<'_, Observed> {
        let mut observed = self.observed.lock().await;
        let Observed {
            history,
            charts,
            updated,
        } = &mut *observed;
        if updated.is_none_or(|updated| updated.elapsed() >= max_age) {
            let answers = self.clusterset.reports().await;
            let now = *updated.insert(Instant::now());
            history.update(answers, now, unix_ms(SystemTime::now()));
            charts.update(&history.state, now);
        }
        observed
    }
}
