//! Sends a message by SMTP.

use lettre::message::header::ContentType;
use lettre::message::{Mailbox, MessageBuilder};
use lettre::transport::smtp::AsyncSmtpTransportBuilder;
use lettre::transport::smtp::authentication::Credentials;
use lettre::{AsyncSmtpTransport, AsyncTransport, Tokio1Executor};
use percent_encoding::percent_decode_str;
use url::Url;

use super::message::Envelope;

type Smtp = AsyncSmtpTransport<Tokio1Executor>;
type MailError = Box<dyn std::error::Error + Send + Sync>;

const FORM: &str =
    "expected smtp://[USER:PASSWORD@]HOST[:PORT]?from=ADDRESS&to=ADDRESS, or the same with smtps://";
const BODY_BYTES_MAX: usize = 100_000;

/// A server, with the sender and the recipients.
pub(super) struct MailServer {
    transport: AsyncSmtpTransportBuilder,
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
        headers.clone().body(String::new()).map_err(|_| FORM)?;
        let host = url.host_str().ok_or(FORM)?.trim_matches(['[', ']']);
        let mut transport = match (url.scheme(), is_plain) {
            ("smtps", false) => Smtp::relay(host)?,
            ("smtp", false) => Smtp::starttls_relay(host)?,
            ("smtp", true) if url.password().is_some() => {
                return Err("a password is only sent with TLS".into());
            }
            ("smtp", true) => Smtp::builder_dangerous(host),
            _ => return Err(FORM.into()),
        };
        if let Some(port) = url.port() {
            transport = transport.port(port);
        }
        if let Some(password) = url.password() {
            transport = transport.credentials(Credentials::new(decoded(url.username()), decoded(password)));
        }
        Ok(Self { transport, headers })
    }

    pub(super) async fn send(self, envelope: Envelope<'_>) -> Result<(), MailError> {
        let body = format!("{}\n\n{}\n", envelope.text(BODY_BYTES_MAX, str::to_owned), envelope.link());
        let mail = self.headers.message_id(None).subject(envelope.title()).body(body)?;
        self.transport.build::<Tokio1Executor>().send(mail).await?;
        Ok(())
    }
}
