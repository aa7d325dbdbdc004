//! Quotes a word for a shell.

/// Quotes a word if necessary, so that a POSIX shell reads it back as it is, also when it is pasted into a terminal.
pub fn quote(word: &str) -> String {
    let quoted = shlex::Quoter::new().allow_nul(true).quote(word);
    quoted.expect("only a NUL is refused").into_owned()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_shell_reads_quoted_words_back() {
        assert_eq!(quote("/srv/a-1.txt"), "/srv/a-1.txt");
        for word in ["", "a b", "it's", "a{1,2}", "$HOME `id` \"!\" \\", "~", "*", "x=1", "two\nlines", "é"]
        {
            let script = format!("printf '[%s]' {}", quote(word));
            let output = Command::new("bash").args(["-c", &script]).output().unwrap();
            assert_eq!(String::from_utf8(output.stdout).unwrap(), format!("[{word}]"));
        }
    }
}
