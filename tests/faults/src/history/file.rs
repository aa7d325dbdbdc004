//! Reads and writes a history as a file with one JSON array per line, so that a failed run can be examined
//! with any tool and checked again.

use std::io::{BufRead, Write};

use anyhow::{Context, bail};
use serde_json::{Value, json};

use super::{Call, CallOutcome, FIELD_COUNT, Operation, RegisterField, RegisterFields};

/// Writes one line for each operation.
pub fn write(mut to: impl Write, history: &[Operation]) -> std::io::Result<()> {
    for one in history {
        let line =
            json!([one.client, one.key, call(one.call), outcome(one.outcome), one.invoked, one.returned]);
        writeln!(to, "{line}")?;
    }
    to.flush()
}

/// Reads the format of [`write()`]; errors contain the line number.
pub fn read(from: impl BufRead) -> anyhow::Result<Vec<Operation>> {
    let numbered = from.lines().enumerate();
    numbered.map(|(index, line)| operation(&line?).with_context(|| format!("line {}", index + 1))).collect()
}

fn call(call: Call) -> Value {
    match call {
        Call::Create(fields) => json!(["create", fields]),
        Call::Set(field, value) => json!(["set", field as usize, value]),
        Call::Delete => json!(["delete"]),
        Call::Read => json!(["read"]),
    }
}

fn outcome(outcome: CallOutcome) -> Value {
    match outcome {
        CallOutcome::Done => json!(["done"]),
        CallOutcome::Exists => json!(["exists"]),
        CallOutcome::Absent => json!(["absent"]),
        CallOutcome::Found(fields) => json!(["found", fields]),
        CallOutcome::Failed => json!(["failed"]),
        CallOutcome::Unknown => json!(["unknown"]),
    }
}

fn operation(line: &str) -> anyhow::Result<Operation> {
    let value: Value = serde_json::from_str(line)?;
    Ok(Operation {
        client: u32::try_from(number(&value[0])?)?,
        key: value[1].as_str().context("no key")?.to_owned(),
        call: read_call(&value[2])?,
        outcome: read_outcome(&value[3])?,
        invoked: number(&value[4])?,
        returned: number(&value[5])?,
    })
}

fn number(value: &Value) -> anyhow::Result<u64> {
    value.as_u64().with_context(|| format!("{value} is not a number"))
}

fn fields(value: &Value) -> anyhow::Result<RegisterFields> {
    let numbers = value.as_array().into_iter().flatten().map(number).collect::<anyhow::Result<Vec<_>>>()?;
    RegisterFields::try_from(numbers).map_err(|_| anyhow::anyhow!("{value} is not {FIELD_COUNT} fields"))
}

fn read_call(value: &Value) -> anyhow::Result<Call> {
    match value[0].as_str() {
        Some("create") => Ok(Call::Create(fields(&value[1])?)),
        Some("set") => {
            let index = number(&value[1])?;
            let field = RegisterField::ALL.into_iter().find(|field| *field as u64 == index);
            Ok(Call::Set(field.with_context(|| format!("there is no field {index}"))?, number(&value[2])?))
        }
        Some("delete") => Ok(Call::Delete),
        Some("read") => Ok(Call::Read),
        _ => bail!("{value} is not a call"),
    }
}

fn read_outcome(value: &Value) -> anyhow::Result<CallOutcome> {
    match value[0].as_str() {
        Some("done") => Ok(CallOutcome::Done),
        Some("exists") => Ok(CallOutcome::Exists),
        Some("absent") => Ok(CallOutcome::Absent),
        Some("found") => Ok(CallOutcome::Found(fields(&value[1])?)),
        Some("failed") => Ok(CallOutcome::Failed),
        Some("unknown") => Ok(CallOutcome::Unknown),
        _ => bail!("{value} is not an outcome"),
    }
}
