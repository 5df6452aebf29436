//! What commands in a simulated pod print: the setting `exec`.

use apimachinery::{Value, yaml};

pub const EXPECTED: &str =
    "a list such as [{command: cat /version, stdout: '1.2', stderr: '', exit-code: 0}]";

#[derive(Debug, Default)]
pub struct Answer {
    /// The words, joined by spaces. `None` for all commands.
    command: Option<String>,
    pub stdout: String,
    pub stderr: String,
    pub exit_code: u8,
}

/// `None` unless the setting is as `EXPECTED`.
pub fn read(setting: &str) -> Option<Vec<Answer>> {
    match yaml::decode(setting.as_bytes()).ok()?.0 {
        Value::Array(entries) => entries.iter().map(Answer::read).collect(),
        _ => None,
    }
}

impl Answer {
    pub fn is_for(&self, command: &str) -> bool {
        self.command.as_ref().is_none_or(|own| own == command)
    }

    fn read(entry: &Value) -> Option<Answer> {
        let mut answer = Answer::default();
        for (name, value) in entry.as_object()? {
            let text = match value {
                Value::String(text) => text.clone(),
                Value::Number(_) | Value::Bool(_) => value.to_string(),
                _ => return None,
            };
            match name.as_str() {
                "command" => answer.command = Some(text),
                "stdout" => answer.stdout = text,
                "stderr" => answer.stderr = text,
                "exit-code" => answer.exit_code = text.parse().ok()?,
                _ => return None,
            }
        }
        Some(answer)
    }
}
