//! The settings file of masters and agents: the options of the command line, one in each line.
//!
//! ```text
//! # A master.
//! name = m1
//! join = 10.0.0.1:5050
//! dns-stale = yes  # A comment.
//! ui-label = "Shop #2"
//! ```
//!
//! Before the command line is parsed, `--settings FILE` is replaced by the options in the file. So there is one definition
//! of each option, with its checks and its help.

use std::ffi::OsString;
use std::fmt::Write as _;
use std::io::ErrorKind;

use anyhow::{Context, bail, ensure};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use commands::host::text_file;
use commands::output::terminal;
use spec::reader::parse_flag;

const DATA_DIR: &str = "data-dir";

/// Returns the place of the verb in a command line. What follows `exec` or `run` may be anything.
pub fn verb_place(args: &[OsString], cli: &Command) -> Option<usize> {
    (1..args.len()).find(|place| cli.find_subcommand(&args[*place]).is_some())
}

/// Replaces `--settings FILE` in a command line by the options in the file. Options of the command line win.
pub fn expand(mut args: Vec<OsString>, cli: &Command) -> anyhow::Result<Vec<OsString>> {
    let Some(command) = daemon_command(cli, &args) else { return Ok(args) };
    let is_option = |arg: &OsString| arg.to_str().is_some_and(|arg| is_named(arg, "settings"));
    let Some(at) = args.iter().position(is_option) else { return Ok(args) };
    let given = args[at].to_str().and_then(|arg| arg.split_once('=')).map(|(_, file)| OsString::from(file));
    let (file, end) = match (given, args.get(at + 1)) {
        (Some(file), _) => (file, at + 1),
        (None, Some(file)) => (file.clone(), at + 2),
        // clap says that the value is missing.
        (None, None) => return Ok(args),
    };
    let text = text_file::read(&file).context("cannot read the settings")?;
    let (options, file) = (parse(&text, &args, command), file.to_string_lossy());
    let options =
        options.with_context(|| format!("the settings in {} are not valid", text_file::shown_name(&file)))?;
    args.splice(at..end, options.into_iter().map(OsString::from));
    Ok(args)
}

/// Returns the verb of a command line if the verb has the options of a master or an agent: `master`, `agent`, or one of them
/// below `install`.
fn daemon_command<'a>(cli: &'a Command, args: &[OsString]) -> Option<&'a Command> {
    let place = verb_place(args, cli)?;
    let (verbs, place) = match args[place] == *"install" {
        true => (cli.find_subcommand("install")?, place + 1),
        false => (cli, place),
    };
    let verb = args.get(place).filter(|verb| ["master", "agent"].iter().any(|daemon| *verb == daemon))?;
    verbs.find_subcommand(verb)
}

/// Returns the options in a settings file that are not among `given`.
fn parse(text: &str, given: &[OsString], command: &Command) -> anyhow::Result<Vec<String>> {
    let mut options = Vec::new();
    for (number, line) in setting_lines(text) {
        let (name, written) =
            split_setting(line).with_context(|| format!("line {number}: write `option = value`"))?;
        let arg =
            command.get_arguments().find(|arg| arg.get_long() == Some(name.as_str()) && name != "settings");
        let arg = arg.with_context(|| {
            let verb = command.get_name();
            format!("line {number}: there is no option `{name}`; `clusterctl {verb} --help` lists them")
        })?;
        if given.iter().any(|given| given.to_str().is_some_and(|given| is_named(given, &name))) {
            continue;
        }
        let value = if name == DATA_DIR { data_dir(written) } else { value(&name, written) };
        let value = value.with_context(|| format!("line {number}: `{name}`"))?;
        match (takes_value(arg), arg.get_value_delimiter()) {
            (true, Some(delimiter)) => {
                let parts: Vec<&str> = value.split(delimiter).map(str::trim).collect();
                options.push(format!("--{name}={}", parts.join(&delimiter.to_string())));
            }
            (true, None) => options.push(format!("--{name}={value}")),
            (false, _) => match parse_flag(&value) {
                Some(is_set) => options.extend(is_set.then(|| format!("--{name}"))),
                None => bail!("line {number}: `{name}` is true or false"),
            },
        }
    }
    Ok(options)
}

/// Returns the lines that are neither empty nor comments, with their numbers.
fn setting_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    (1..).zip(text.lines().map(str::trim)).filter(|(_, line)| !line.is_empty() && !is_comment(line))
}

fn is_comment(text: &str) -> bool {
    text.starts_with(['#', ';']) || text.starts_with("//")
}

/// Returns the name of the option, and what follows the `=`. `--data-dir` and `DATA_DIR` are `data-dir`.
fn split_setting(line: &str) -> Option<(String, &str)> {
    let (name, written) = line.split_once('=')?;
    Some((name.trim().trim_start_matches("--").to_ascii_lowercase().replace('_', "-"), written.trim()))
}

/// Returns a value without its quotes, and without the comment after it. Between double quotes, `\"` and `\\` are escapes.
fn value(name: &str, written: &str) -> anyhow::Result<String> {
    let mut characters = written.chars();
    let Some(quote) = characters.next().filter(|first| matches!(first, '"' | '\'')) else {
        let begins_comment = |at: &usize| match &written[*at..] {
            // Attributes are separated by semicolons, and a path may begin with two slashes.
            rest if name == "attributes" && rest.starts_with(';') || *at == 0 && rest.starts_with('/') => {
                false
            }
            rest => is_comment(rest) && (*at == 0 || written[..*at].ends_with(char::is_whitespace)),
        };
        let end = written.char_indices().map(|(at, _)| at).find(begins_comment).unwrap_or(written.len());
        return Ok(written[..end].trim_end().to_owned());
    };
    let mut value = String::new();
    loop {
        match characters.next().context("the closing quote is missing")? {
            '\\' if quote == '"' && characters.as_str().starts_with(['"', '\\']) => {
                value.extend(characters.next())
            }
            character if character == quote => break,
            character => value.push(character),
        }
    }
    let rest = characters.as_str().trim_start();
    ensure!(
        rest.is_empty() || is_comment(rest),
        "only a comment may follow the closing quote; put a list in one pair of quotes"
    );
    Ok(value)
}

/// Returns the data directory. A wrong guess here starts an empty cluster, or an agent without its tasks. So a doubtful path is
/// rejected, and a directory that releases before 0.4 have created with the quotes or the comment in its name stays in use.
fn data_dir(written: &str) -> anyhow::Result<String> {
    let understood = value(DATA_DIR, written).and_then(|path| {
        let is_doubtful = path.contains(['#', ';', '"', '\'', '“', '”', '„', '‘', '’', '$']) || path.starts_with('~');
        ensure!(
            !is_doubtful || written.starts_with(['"', '\'']) && !path.starts_with(['~', '$']),
            "{path} would be the name of the directory: `~` and variables are not expanded, and a comment needs a space before \
             it. Write the absolute path, in straight quotes if it has such characters"
        );
        Ok(path)
    });
    let holds_data = || match std::fs::read_dir(written) {
        Ok(mut entries) => entries.next().is_some(),
        Err(error) => error.kind() == ErrorKind::PermissionDenied && std::path::Path::new(written).exists(),
    };
    if understood.as_ref().is_ok_and(|path| path == written) || !holds_data() {
        return understood;
    }
    let place = std::path::absolute(written)?;
    terminal::print_error(&format!(
        "warning: the data directory is `{}`, with all of this text in its name, because it already holds data. To use the \
         path that you meant, stop the service, move the data there, and correct `{DATA_DIR}` in the settings",
        place.display()
    ));
    Ok(written.to_owned())
}

/// Returns the data directory in a settings file.
pub fn data_dir_in(text: &str) -> Option<String> {
    let mut settings = setting_lines(text).filter_map(|(_, line)| split_setting(line));
    settings.find(|(name, _)| name == DATA_DIR).and_then(|(_, written)| data_dir(written).ok())
}

/// Quotes a value that would not be read back as it is.
fn quoted(value: &str) -> String {
    match value.chars().all(|c| c.is_alphanumeric() || "-_./:,=*@[]".contains(c)) {
        true => value.to_owned(),
        false => format!("\"{}\"", value.replace('\\', "\\\\").replace('"', "\\\"")),
    }
}

fn is_named(arg: &str, name: &str) -> bool {
    let rest = arg.strip_prefix("--").and_then(|arg| arg.strip_prefix(name));
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('='))
}

fn takes_value(arg: &Arg) -> bool {
    arg.get_action().takes_values()
}

/// Returns the settings file with the options that a command line has given to `command`, without those of `left_out`.
pub fn render(command: &Command, matches: &ArgMatches, left_out: &[&str]) -> String {
    let mut text = String::new();
    for arg in command.get_arguments() {
        let Some(name) = arg.get_long().filter(|name| !left_out.contains(name)) else { continue };
        let id = arg.get_id().as_str();
        if matches.value_source(id) != Some(ValueSource::CommandLine) {
            continue;
        }
        if !takes_value(arg) {
            let _ = writeln!(text, "{name} = true");
            continue;
        }
        for value in matches.get_raw(id).into_iter().flatten() {
            let _ = writeln!(text, "{name} = {}", quoted(&value.to_string_lossy()));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::args::Cli;

    fn arguments(line: &str) -> Vec<OsString> {
        line.split_whitespace().map(OsString::from).collect()
    }

    #[test]
    fn a_settings_file_stands_for_its_options() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("master.conf");
        std::fs::write(
            &file,
            "# A master.\n\nname = m1\n dns-stale=true\ninsecure = false\njoin = a:1,b:1\n",
        )
        .unwrap();
        let file = file.display();
        for line in [
            format!("clusterctl master --settings {file} --data-dir d"),
            format!("clusterctl master --settings={file} --data-dir d"),
        ] {
            let expanded = expand(arguments(&line), &Cli::command()).unwrap();
            assert_eq!(
                expanded,
                arguments("clusterctl master --name=m1 --dns-stale --join=a:1,b:1 --data-dir d"),
                "{line}"
            );
        }
        let line = format!("clusterctl master --name m2 --settings {file} --join=c:1 --data-dir d");
        let expanded = expand(arguments(&line), &Cli::command()).unwrap();
        let expected = "clusterctl master --name m2 --dns-stale --join=c:1 --data-dir d";
        assert_eq!(expanded, arguments(expected), "options of the command line win");
        let line = format!("clusterctl install master --settings {file} --no-start");
        let expanded = expand(arguments(&line), &Cli::command()).unwrap();
        let expected = "clusterctl install master --name=m1 --dns-stale --join=a:1,b:1 --no-start";
        assert_eq!(expanded, arguments(expected), "an installed service has them as well");
        let other = arguments("clusterctl exec /app -- agent --settings none");
        assert_eq!(expand(other.clone(), &Cli::command()).unwrap(), other);
    }

    fn expanded(verb: &str, bytes: &[u8]) -> Vec<OsString> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        let line = format!("clusterctl {verb} --settings {}", file.path().display());
        expand(arguments(&line), &Cli::command()).unwrap().split_off(2)
    }

    #[test]
    fn comments_quotes_booleans_and_encodings_do_not_change_the_settings() {
        for text in [
            "data-dir = /srv/gantry  # on the SSD\nbootstrap = True\ninsecure = no\njoin = a:1, b:1\n",
            "; Old.\ndata-dir = \"/srv/gantry\"\nbootstrap = yes ; once\njoin = 'a:1,b:1' # both\n",
            "// Old.\n--data-dir='/srv/gantry'#SSD\nbootstrap = \"ON\"\ninsecure=FALSE\njoin=a:1,b:1\t// both",
            "\u{feff}DATA_DIR = /srv/gantry\r\nbootstrap = 1\r\njoin = a:1,b:1\r\n",
        ] {
            let utf16: Vec<u8> =
                format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
            for bytes in [text.as_bytes(), &utf16] {
                assert_eq!(
                    expanded("master", bytes),
                    ["--data-dir=/srv/gantry", "--bootstrap", "--join=a:1,b:1"],
                    "{text}"
                );
            }
        }
        assert_eq!(expanded("agent", b"attributes = a:C# ;b:2 # two"), ["--attributes=a:C# ;b:2"]);
        let agent = "masters = a:1\ndata-dir = d\nip = 127.0.0.1\nmem = 8G\n";
        let line = [arguments("clusterctl agent"), expanded("agent", agent.as_bytes())].concat();
        let matches = Cli::command().try_get_matches_from(line).unwrap();
        assert_eq!(matches.subcommand().unwrap().1.get_one::<u64>("mem"), Some(&8192));
        for text in ["Shop #2", "\"a\" \\ 'b'", " a", ""] {
            assert_eq!(value("ui-label", &quoted(text)).unwrap(), text);
        }
    }

    #[test]
    fn a_directory_with_the_comment_in_its_name_stays_in_use_if_it_holds_data() {
        let dir = tempfile::tempdir().unwrap();
        let meant = dir.path().join("gantry").display().to_string();
        let literal = format!("{meant}  # on the SSD");
        let settings = format!("data-dir = {literal}\n");
        std::fs::create_dir(&literal).unwrap();
        assert_eq!(data_dir_in(&settings), Some(meant));
        std::fs::write(format!("{literal}/log"), "").unwrap();
        assert_eq!(expanded("master", settings.as_bytes()), [format!("--data-dir={literal}").as_str()]);
    }

    #[test]
    fn a_line_that_is_not_valid_is_named() {
        let (cli, given) = (Cli::command(), arguments("clusterctl master"));
        for (text, expected) in [
            ("name", "line 1: write `option = value`"),
            ("\nnam = m1", "line 2: there is no option `nam`"),
            ("settings = other", "there is no option `settings`"),
            ("insecure = maybe", "`insecure` is true or false"),
            ("data-dir = '/srv/a", "line 1: `data-dir`: the closing quote is missing"),
            ("join = \"a:1\", \"b:1\"", "only a comment may follow"),
            ("data-dir = /srv/a#ssd", "a comment needs a space before it"),
            ("data-dir = \"~/gantry\"", "not expanded"),
            ("data-dir = “/srv/a”", "straight quotes"),
        ] {
            let error = parse(text, &given, daemon_command(&cli, &given).unwrap()).unwrap_err();
            let error = format!("{error:#}");
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn given_options_become_a_file_that_means_the_same() {
        let given = "clusterctl master --name m1 --data-dir d --join 10.0.0.1:1,10.0.0.2:1 --dns-stale";
        let cli = Cli::command();
        let matches = Cli::command().get_matches_from(arguments(given));
        let (_, matches) = matches.subcommand().unwrap();
        let text = render(daemon_command(&cli, &arguments(given)).unwrap(), matches, &["data-dir"]);
        assert_eq!(text, "name = m1\njoin = 10.0.0.1:1\njoin = 10.0.0.2:1\ndns-stale = true\n");
    }
}
