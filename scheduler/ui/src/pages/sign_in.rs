//! The page that takes an access token. It needs no script, and shows nothing of the cluster but its label.

use maud::{DOCTYPE, html};
use spec::primitives::cluster_label::ClusterLabel;

use crate::parts::layout::{head, identity};

/// The page for a browser that has no valid token.
#[derive(Clone, Copy, Debug)]
pub struct SignInPage<'a> {
    /// The name of the cluster.
    pub label: Option<&'a ClusterLabel>,
    /// The address that is opened afterwards.
    pub next: &'a str,
    /// Why a token was refused, if one was sent.
    pub refusal: Option<&'a str>,
    /// Whether the browser keeps a token. Where none is required, a person gets in by dropping it.
    pub has_token: bool,
}

impl SignInPage<'_> {
    /// Returns the HTML.
    pub fn render(&self) -> String {
        let whole = html! {
            (DOCTYPE)
            html lang="en" {
                head { (head("Sign in", self.label)) }
                body.entrance {
                    main {
                        section {
                            (identity(self.label))
                            h1 { "Sign in" }
                            @if let Some(refusal) = self.refusal { p.notice.error role="alert" { (refusal) } }
                            form method="post" action="/ui/sign-in" {
                                input type="hidden" name="next" value=(self.next);
                                div.fields {
                                    label {
                                        "Access token"
                                        input type="password" name="token" autocomplete="current-password" required autofocus;
                                    }
                                }
                                button.primary { "Sign in" }
                            }
                            p.quiet {
                                "An administrator creates tokens on the Tokens page, or with "
                                code { "clusterctl tokens create ROLE" } "."
                            }
                            @if self.has_token {
                                form method="post" action="/ui/sign-out" { button { "Forget the saved token" } }
                            }
                        }
                    }
                }
            }
        };
        whole.into_string()
    }
}
