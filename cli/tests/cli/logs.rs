//! Tests of how `clusterctl logs` prints and continues what the masters have selected and merged.

use serde_json::json;
use spec::streams::log_frame::LogFrame;
use spec::streams::log_stream::StreamFrame::{self, CaughtUp, Interrupted, Missing};

use crate::scripted_master::{ScriptedMaster, ok, unfinished_response};
use crate::test_cluster::CommandResult;

const TIME: &str = "2020-01-01T00:00:01Z ";
pub const END: StreamFrame = StreamFrame::Log(LogFrame::End);

/// All lengths and positions have to be below 128, so that it is text.
pub fn frames(frames: &[(u16, StreamFrame)]) -> String {
    String::from_utf8(frames.iter().flat_map(|(number, frame)| frame.encode(*number)).collect()).unwrap()
}

fn output(number: u8, fields: serde_json::Value) -> String {
    let payload = format!("s{fields}");
    format!("\0\0\0{}\0{}{payload}", payload.len() as u8 as char, number as char)
}

/// `@` stands for a time.
fn data(position: u64, text: &str) -> StreamFrame {
    StreamFrame::Log(LogFrame::Data { position, data: text.replace('@', TIME).into() })
}

fn logs(options: &str, stream: impl Fn(usize, &str) -> String + Send + 'static) -> CommandResult {
    let master = ScriptedMaster::new(move |before, line, _| match line.strip_prefix("GET /v1/log-stream?") {
        Some(query) => stream(before, query),
        None => ok("{}"),
    });
    CommandResult::without_cluster(&Vec::from_iter(
        ["logs", "/web", "--master", &master.base].into_iter().chain(options.split_whitespace()),
    ))
}

#[test]
fn the_last_lines_count_both_outputs_and_begin_anew_after_an_early_break() {
    let run = logs("-f -n 2", |before, _| {
        let first = output(1, json!({"file": "stdout"}))
            + &output(2, json!({"file": "stderr"}))
            + &frames(&[(2, data(0, "@first\n@second\n"))]);
        let rest = frames(&[(1, data(9, "@ready\n")), (0, CaughtUp), (1, data(15, "@later\n")), (0, END)]);
        if before == 0 { unfinished_response("*/*", &first) } else { ok(first + &rest) }
    });
    assert_eq!(
        (&*run.out, run.err.matches("first").count(), run.err.matches("second").count()),
        ("ready\nlater\n", 0, 1),
        "{run}"
    );
}

#[test]
fn a_log_continues_at_the_byte_where_it_broke_off() {
    let run = logs("", |_, query| {
        let first = output(1, json!({"checksum": 7}));
        match query.contains("from=7%2F11%2F24") {
            false => unfinished_response(
                "*/*",
                &(first + &frames(&[(1, data(11, "@one\n")), (1, data(11, "@hal"))])),
            ),
            true => ok(first
                + &frames(&[(1, Interrupted("away".into())), (1, data(16, "f\n@@end")), (1, END), (0, END)])),
        }
    });
    assert_eq!(run.expect_exit(0, &[], &["broke off: away", "goes on"]).out, format!("one\nhalf\n{TIME}end"));
}

#[test]
fn an_output_that_is_gone_after_a_break_is_an_error() {
    let run = logs("", |_, query| match query.contains("from=") {
        false => unfinished_response(
            "*/*",
            &(output(1, json!({"task": "t"})) + &frames(&[(1, data(4, "@one\n"))])),
        ),
        true => ok(frames(&[(0, CaughtUp), (0, END)])),
    });
    run.expect_exit(1, &["one"], &["the last lines of t may be missing"]);
}

/// Programs such as `printf` end their output without a line break.
#[test]
fn last_words_do_not_run_into_the_next_line_and_missing_output_is_named_once() {
    for (options, code) in [("", 1), ("-f", 0)] {
        let run = logs(options, |_, _| {
            let task = |task: &str| {
                output(1, json!({"task": task, "instance": "worker-0"}))
                    + &frames(&[(1, data(5, "@words")), (1, Missing("it is lost".into()))])
            };
            ok(task("a") + &task("b") + &frames(&[(0, END)]))
        });
        assert_eq!(run.err.matches("it is lost").count(), 1, "{run}");
        assert_eq!(run.expect_exit(code, &[], &[]).out, "worker-0 | words\n".repeat(2));
    }
}

/// In a crash loop, the task that was started last may have written nothing yet.
#[test]
fn the_output_of_the_last_failure_is_named_if_there_is_none_after_it() {
    for text in ["", "@up\n"] {
        let run = logs("", move |_, _| {
            ok(output(1, json!({"followsFailure": true})) + &frames(&[(1, data(3, text)), (0, END)]))
        });
        assert_eq!(run.err.contains("clusterctl logs --previous /web"), text.is_empty(), "{run}");
    }
}
