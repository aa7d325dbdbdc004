//! The messages of an exec session: a client runs a command in a task, and masters pass the messages between
//! client and agent without reading them. Each is one binary WebSocket message. Its first byte is the
//! channel, with the numbers that Kubernetes uses; the channels 3 and 4 contain JSON.

use serde::{Deserialize, Serialize};

use super::LogFile;

const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const RESULT: u8 = 3;
const RESIZE: u8 = 4;
/// Followed by the channel that the client closes, which is always [`STDIN`].
const CLOSE: u8 = 255;

/// A message of an exec session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExecMessage {
    /// Input for the command.
    Input(Vec<u8>),
    /// The end of the input. On a forwarded connection the agent sends it too, at the end of the output.
    InputEnd,
    /// The new size of the client's terminal.
    Resize(TerminalSize),
    /// Output of the command. With a terminal, all of it is standard output.
    Output(LogFile, Vec<u8>),
    /// How the command ended; the last message.
    Result(ExecResult),
}

/// What a session can ask for besides a plain command. All but `port` need a container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExecOptions {
    /// The user of the command, in place of the container's.
    pub user: Option<String>,
    /// Its working directory.
    pub workdir: Option<String>,
    /// Further variables, as `NAME=VALUE`.
    pub env: Vec<String>,
    /// The session ends at once, and the command runs on.
    pub detach: bool,
    /// There is no command: the session is that of the container's own program, which has `startOnAttach`.
    pub attach: bool,
    /// There is no command: the output lists the container's processes.
    pub processes: bool,
    /// There is no command: the session is a TCP connection to this port of the task. Empty output says that it is open.
    pub port: Option<u16>,
}

/// The size of a terminal in characters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TerminalSize {
    /// Number of columns.
    pub width: u16,
    /// Number of rows.
    pub height: u16,
}

/// How a command ended: its exit code, or the reason why there is none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ExecResult {
    /// The exit code, or 128 + n for signal n.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i32>,
    /// Why the command was not started, or why it was killed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl ExecResult {
    /// The result of a command that ended by itself.
    pub fn exited(code: i32) -> Self {
        Self { exit_code: Some(code), error: None }
    }

    /// The result of a command that was not started or was killed.
    pub fn failed(error: impl ToString) -> Self {
        Self { exit_code: None, error: Some(error.to_string()) }
    }
}

impl ExecMessage {
    /// Encodes the message with its channel.
    pub fn encode(&self) -> Vec<u8> {
        match self {
            Self::Input(data) => on_channel(STDIN, data),
            Self::InputEnd => vec![CLOSE, STDIN],
            Self::Resize(size) => on_channel(RESIZE, &json(size)),
            Self::Output(LogFile::Stdout, data) => on_channel(STDOUT, data),
            Self::Output(LogFile::Stderr, data) => on_channel(STDERR, data),
            Self::Result(result) => on_channel(RESULT, &json(result)),
        }
    }

    /// Decodes a message; `None` if its channel is unknown or its content is invalid.
    pub fn decode(message: &[u8]) -> Option<Self> {
        let (channel, data) = message.split_first()?;
        match *channel {
            STDIN => Some(Self::Input(data.to_vec())),
            STDOUT => Some(Self::Output(LogFile::Stdout, data.to_vec())),
            STDERR => Some(Self::Output(LogFile::Stderr, data.to_vec())),
            RESULT => serde_json::from_slice(data).ok().map(Self::Result),
            RESIZE => serde_json::from_slice(data).ok().map(Self::Resize),
            CLOSE if data == [STDIN] => Some(Self::InputEnd),
            _ => None,
        }
    }
}

fn on_channel(channel: u8, data: &[u8]) -> Vec<u8> {
    [&[channel], data].concat()
}

/// Converts a record of numbers and texts, which cannot fail.
fn json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_encoded_as_a_browser_has_to_write_them() {
        for (message, encoded) in [
            (ExecMessage::Input(b"ls\n".to_vec()), &b"\0ls\n"[..]),
            (ExecMessage::Input(Vec::new()), b"\0"),
            (ExecMessage::InputEnd, b"\xff\0"),
            (ExecMessage::Output(LogFile::Stdout, b"a".to_vec()), b"\x01a"),
            (ExecMessage::Output(LogFile::Stderr, b"a".to_vec()), b"\x02a"),
            (ExecMessage::Result(ExecResult::exited(3)), b"\x03{\"exitCode\":3}"),
            (ExecMessage::Result(ExecResult::failed("no")), b"\x03{\"error\":\"no\"}"),
            (
                ExecMessage::Resize(TerminalSize { width: 80, height: 24 }),
                b"\x04{\"width\":80,\"height\":24}",
            ),
        ] {
            assert_eq!(message.encode(), encoded);
            assert_eq!(ExecMessage::decode(encoded), Some(message));
        }
    }

    #[test]
    fn invalid_messages_are_not_decoded() {
        for invalid in [&b""[..], b"\x05", b"\xff", b"\xff\x01", b"\x04{\"width\":-1,\"height\":1}", b"\x03x"]
        {
            assert_eq!(ExecMessage::decode(invalid), None, "{invalid:?}");
        }
    }
}
