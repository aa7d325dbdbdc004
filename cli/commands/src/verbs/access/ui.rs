//! `clusterctl ui`: a proxy on loopback that checks the cluster's certificate and adds the token, so the browser needs neither.
//!
//! Other users of this machine and other web sites can reach its port. So it serves only the browser that has followed its link.
//! The link works once, because it shows in the list of processes.

use std::cell::Cell;
use std::convert::Infallible;
use std::process::Stdio;

use client::{MasterClient, RestConnection};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode, header, upgrade};
use hyper_util::rt::TokioIo;
use transfer::TransferBody;
use uuid::Uuid;

use crate::host::local_port;
use crate::output::terminal;

struct Proxy<'a> {
    master: &'a MasterClient,
    origin: String,
    link: String,
    is_link_used: Cell<bool>,
    /// The name and the value.
    cookie: String,
}

/// Serves the UI until the program is ended.
pub async fn run(master: &MasterClient, port: Option<u16>, no_browser: bool) -> anyhow::Result<()> {
    master.get::<serde_json::Value>("/v1/whoami?stale=true").await?;
    master.discover_masters().await;
    let listener = local_port::listen(port.unwrap_or(0)).await?;
    let address = listener.local_addr()?;
    let proxy = Proxy {
        master,
        origin: format!("http://{address}"),
        link: format!("/open/{}", Uuid::new_v4().simple()),
        is_link_used: Cell::new(false),
        cookie: format!("gantry_ui_{}={}", address.port(), Uuid::new_v4().simple()),
    };
    let url = format!("{}{}", proxy.origin, proxy.link);
    terminal::announce(&format!("{url}\nThe web UI is at this link until Ctrl-C."));
    if !no_browser {
        open_browser(&url);
    }
    local_port::serve(&listener, async |browser| {
        let upstream = Cell::new(None);
        let service = service_fn(|request| async {
            let answer = proxy.answer(request, &upstream).await;
            Ok::<_, Infallible>(
                answer.unwrap_or_else(|error| plain(StatusCode::BAD_GATEWAY, &error.to_string())),
            )
        });
        let _browser_left =
            http1::Builder::new().serve_connection(TokioIo::new(browser), service).with_upgrades().await;
    })
    .await
}

fn open_browser(url: &str) {
    let chosen = std::env::var("BROWSER").ok();
    let usual: &[&str] = if cfg!(target_os = "macos") { &["open"] } else { &["wslview", "xdg-open"] };
    let starts = |program| {
        tokio::process::Command::new(program).arg(url).stdin(Stdio::null()).process_group(0).spawn().is_ok()
    };
    if !chosen.as_deref().into_iter().chain(usual.iter().copied()).any(starts) {
        terminal::print_error("no browser was found: open the link yourself");
    }
}

impl Proxy<'_> {
    async fn answer(
        &self,
        mut request: Request<Incoming>,
        upstream: &Cell<Option<RestConnection>>,
    ) -> anyhow::Result<Response<TransferBody>> {
        let headers = request.headers_mut();
        let cookies = headers.remove(header::COOKIE);
        let mut cookies = cookies.iter().flat_map(|list| list.as_bytes().split(|byte| *byte == b';'));
        let is_known = cookies.any(|cookie| cookie.trim_ascii() == self.cookie.as_bytes());
        // The master would compare it with its own address.
        let is_foreign = headers.remove(header::ORIGIN).is_some_and(|origin| origin != *self.origin);
        if request.uri().path() == self.link && (is_known || !self.is_link_used.replace(true)) {
            let cookie = format!("{}; Path=/; HttpOnly; SameSite=Lax", self.cookie);
            let redirect = Response::builder().status(StatusCode::SEE_OTHER).header(header::LOCATION, "/ui");
            return Ok(redirect.header(header::SET_COOKIE, cookie).body(TransferBody::default())?);
        }
        if !is_known || is_foreign {
            return Ok(plain(StatusCode::FORBIDDEN, "Run `clusterctl ui` for a new link."));
        }
        let mut connection = if let Some(mut open) = upstream.take()
            && open.is_ready().await
        {
            open
        } else {
            self.master.connect().await?
        };
        let browser = upgrade::on(&mut request);
        let mut response = connection.relay(request).await?;
        upstream.set(Some(connection));
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let master = upgrade::on(&mut response);
            system::tasks::spawn(async move {
                let (browser, master) = tokio::try_join!(browser, master).ok()?;
                tokio::io::copy_bidirectional(&mut TokioIo::new(browser), &mut TokioIo::new(master))
                    .await
                    .ok()
            });
        }
        Ok(response.map(TransferBody::new))
    }
}

fn plain(status: StatusCode, text: &str) -> Response<TransferBody> {
    let mut response = Response::new(text.as_bytes().to_vec().into());
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, header::HeaderValue::from_static("text/plain; charset=utf-8"));
    response
}
