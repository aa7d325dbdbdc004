//! Tests of SSH addresses and of quoting.

use super::*;

#[test]
fn an_address_is_printed_as_it_was_written() {
    for text in
        ["ssh://a", "ssh://ann@web-1.test:2222", "ssh://ann@corp@b", "ssh://[fd00::1]", "ssh://[::1]:22"]
    {
        assert_eq!(text.parse::<SshAddress>().unwrap().to_string(), text);
    }
}

#[test]
fn a_name_that_could_be_an_option_or_shell_code_is_rejected() {
    for rest in [
        "", "-V", "-l@a", "@a", "a b", "a;b", "$(b)", "`b`@a", "a/b", "a:", "a:0", "a:65536", "::1", "[a]",
        "a\n",
    ] {
        assert!(format!("ssh://{rest}").parse::<SshAddress>().is_err(), "{rest}");
    }
}

#[test]
fn arguments_pass_the_login_shell_as_text() {
    let args = ["a b", "it's", "$(echo x)", "`echo x`", "*", "", "-n", "x\ny", "\\\"; echo", "!1", "\\c"];
    let line = for_any_shell(&format!("printf '%s|' {}", args.map(quote).join(" ")));
    let printed = String::from_utf8(Command::new("sh").args(["-c", &line]).output().unwrap().stdout).unwrap();
    assert_eq!(printed, format!("{}|", args.join("|")));
    assert!(!remote_line("! a\nb", &args).contains(['!', '\n']));
}
