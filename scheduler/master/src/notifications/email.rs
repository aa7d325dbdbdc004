//! Sends a message by SMTP.

use std::time::Duration;

use identity::http_client::no_answer;
use identity::proxy::with_escaped_login;
use lettre::address::Envelope as Addresses;
use lettre::message::header::ContentType;
use lettre::message::{Mailbox, MessageBuilder};
use lettre::transport::smtp::authentication::{Credentials, DEFAULT_MECHANISMS};
use lettre::transport::smtp::{Error as SmtpError, SMTP_PORT, SUBMISSION_PORT, SUBMISSIONS_PORT};
use percent_encoding::percent_decode_str;
use tokio::time::timeout;
use url::{Host, Url};

use super::message::Envelope;
use super::smtp::{self, Encryption, MailError};
use crate::context::options::MACHINE_NAME;

const FORM: &str =
    "expected smtp://[USER:PASSWORD@]HOST[:PORT]?from=ADDRESS&to=ADDRESS, or the same with smtps://";
const BODY_BYTES_MAX: usize = 100_000;
/// Time until the session is open. Giving up before then sends nothing twice.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);
const QUIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Escapes the login of an SMTP URL, so that a password can be pasted as it is. Other URLs stay the same.
pub(super) fn escape_login(url: &str) -> String {
    let is_mail =
        url.split_once("://").is_some_and(|(scheme, _)| scheme.to_ascii_lowercase().starts_with("smtp"));
    if !is_mail {
        return url.to_owned();
    }
    // The addresses in the query have an `@` too.
    let query = ["?from=", "?to=", "?tls="].iter().filter_map(|start| url.rfind(start)).max();
    let (server, query) = url.split_at(query.or_else(|| url.rfind('?')).unwrap_or(url.len()));
    with_escaped_login(server) + query
}

/// Returns the name for `EHLO`. Servers reject `localhost` and names without a dot, so the sender's domain completes it.
pub(super) fn greeting_name(machine: &str, domain: &str) -> String {
    let is_label = |label: &str| {
        !["", "localhost", "localdomain"].contains(&label)
            && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
    };
    match machine.split('.').all(is_label) {
        true if machine.contains('.') => machine.to_owned(),
        true if !domain.starts_with('[') => format!("{machine}.{domain}"),
        _ => domain.to_owned(),
    }
}

/// A server, with the sender and the recipients.
pub(super) struct MailServer {
    host: String,
    port: u16,
    encryption: Encryption,
    login: Option<Credentials>,
    /// The domain of the sender, in ASCII.
    domain: String,
    headers: MessageBuilder,
}

impl MailServer {
    /// Reads a URL. `smtp` requires STARTTLS, unless it has `tls=none`.
    pub(super) fn at(url: &Url) -> Result<Self, MailError> {
        let decoded = |text: &str| percent_decode_str(text).decode_utf8_lossy().into_owned();
        let mailbox =
            |text: &str| decoded(text).parse::<Mailbox>().map_err(|_| "from and to must be e-mail addresses");
        let mut headers = MessageBuilder::new().header(ContentType::TEXT_PLAIN);
        let mut is_plain = false;
        // Not as a form, in which the `+` of an address would be a space.
        for pair in url.query().unwrap_or_default().split('&') {
            match pair.split_once('=').ok_or(FORM)? {
                ("from", address) => headers = headers.from(mailbox(address)?),
                ("to", address) => headers = headers.to(mailbox(address)?),
                ("tls", "none") => is_plain = true,
                _ => return Err(FORM.into()),
            }
        }
        let empty = headers.clone().body(String::new()).map_err(|_| FORM)?;
        let domain = empty.envelope().from().ok_or(FORM)?.domain();
        let domain = Host::parse(domain).map_or_else(|_| domain.to_owned(), |host| host.to_string());
        let host = url.host_str().ok_or(FORM)?.trim_matches(['[', ']']).to_owned();
        let (encryption, port) = match (url.scheme(), is_plain) {
            ("smtps", false) => (Encryption::Tls, SUBMISSIONS_PORT),
            ("smtp", false) => (Encryption::StartTls, SUBMISSION_PORT),
            ("smtp", true) if url.password().is_some() => {
                return Err("a password is only sent with TLS".into());
            }
            ("smtp", true) => (Encryption::None, SMTP_PORT),
            _ => return Err(FORM.into()),
        };
        let login =
            url.password().map(|password| Credentials::new(decoded(url.username()), decoded(password)));
        Ok(Self { host, port: url.port().unwrap_or(port), encryption, login, domain, headers })
    }

    /// Sends the message to all recipients whom the server takes. Returns what it has said of the others, if there are any.
    pub(super) async fn send(self, envelope: Envelope<'_>) -> Result<Option<String>, MailError> {
        let body = format!("{}\n\n{}\n", envelope.text(BODY_BYTES_MAX, str::to_owned), envelope.footer());
        let id = format!("<{}@{}>", envelope.id(), self.domain);
        let mail = self.headers.clone().message_id(Some(id)).subject(envelope.title()).body(body)?;
        let (addresses, text) = (mail.envelope(), mail.formatted());
        let refusal = match self.transmit(addresses, &text).await? {
            Ok(()) => return Ok(None),
            Err(refusal) if refusal.is_permanent() && addresses.to().len() > 1 => refusal,
            Err(refusal) => return Err(refusal.into()),
        };

        // One refused recipient ends a session, so now each gets their own.
        let mut refused = Vec::new();
        for recipient in addresses.to() {
            let own = Addresses::new(addresses.from().cloned(), vec![recipient.clone()])?;
            match self.transmit(&own, &text).await? {
                Ok(()) => {}
                Err(refusal) if refusal.is_permanent() => refused.push(format!("{recipient}: {refusal}")),
                Err(refusal) => return Err(refusal.into()),
            }
        }
        if refused.len() == addresses.to().len() {
            return Err(refusal.into());
        }
        Ok((!refused.is_empty()).then(|| format!("only the others got it, not {}", refused.join("; "))))
    }

    /// Opens a session, and returns how the server has taken the mail.
    async fn transmit(&self, addresses: &Addresses, text: &[u8]) -> Result<Result<(), SmtpError>, MailError> {
        let opening =
            smtp::open(&self.host, self.port, self.encryption, greeting_name(&MACHINE_NAME, &self.domain));
        let mut session = timeout(OPEN_TIMEOUT, opening).await.map_err(|_| no_answer(OPEN_TIMEOUT))??;
        if let Some(login) = &self.login {
            session.auth(DEFAULT_MECHANISMS, login).await?;
        }
        let sent = session.send(addresses, text).await;
        let _answered_already = timeout(QUIT_TIMEOUT, session.abort()).await;
        Ok(sent.map(drop))
    }
}
