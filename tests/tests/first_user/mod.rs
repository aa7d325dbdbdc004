//! What a newcomer meets: the Docker of a laptop, private images, and tools that were written for Marathon.

mod laptop_engines;
mod outside_tools;
mod private_images;

use std::process::Command;

/// The end of a command.
struct Printed {
    code: Option<i32>,
    /// Standard output, followed by standard error.
    text: String,
}

fn printed_by(command: &mut Command) -> anyhow::Result<Printed> {
    let output = command.output()?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    Ok(Printed { code: output.status.code(), text })
}

impl Printed {
    /// Returns the text if the command has ended with this exit code.
    fn expect(self, code: i32) -> anyhow::Result<String> {
        anyhow::ensure!(
            self.code == Some(code),
            "exit code {:?} instead of {code}:\n{}",
            self.code,
            self.text
        );
        Ok(self.text)
    }
}
