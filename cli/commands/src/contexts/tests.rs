//! Tests of the choice of a context, and of its form as a string.

use clap::{CommandFactory, FromArgMatches};

use super::*;
use crate::args::Cli;

fn context(ssh: &str) -> Context {
    Context {
        name: "prod".to_owned(),
        masters: vec![Endpoint { url: "https://10.0.0.1:5051".to_owned(), ssh: Some(ssh.to_owned()) }],
        fingerprint: Some(base::ids::KeyId([1; 16]).to_string()),
        token: Some("secret".to_owned()),
        ..Context::default()
    }
}

#[test]
fn a_shared_string_survives_line_breaks_and_no_part_of_it_is_accepted() {
    let text = context("ssh://ci@a:22").to_shared().unwrap();
    let broken = format!(" {}\r\n{}\n", &text[..72], &text[72..]);
    assert_eq!(Context::from_shared(&broken).unwrap(), context("ssh://ci@a:22"));
    for end in 0..text.len() {
        assert!(Context::from_shared(&text[..end]).unwrap_err().to_string().contains("not the whole"));
    }
}

#[test]
fn a_shared_string_cannot_pass_options_to_ssh() {
    assert!(Context::from_shared(&context("ssh://-oProxyCommand=true").to_shared().unwrap()).is_err());
}

#[test]
fn a_given_master_comes_before_the_current_context_even_with_the_default_value() {
    let parse = |line: String| {
        let matches = Cli::command().get_matches_from(line.split(' '));
        let mut args = Cli::from_arg_matches(&matches).unwrap().client;
        apply_precedence(&mut args, &matches).map(|()| args.names_master)
    };
    assert!(parse(format!("clusterctl apps --master {DEFAULT_MASTER}")).unwrap());
    assert!(!parse("clusterctl apps --context prod".to_owned()).unwrap());
    assert!(parse(format!("clusterctl --context prod apps --master {DEFAULT_MASTER}")).is_err());
}
