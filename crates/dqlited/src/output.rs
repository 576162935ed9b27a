//! What commands print on stdout: text for people, or JSON for scripts.

use std::io::Write;

use serde_json::Value;

use crate::failure::Failure;

/// `--output`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    /// Tables and sentences.
    Table,
    /// JSON.
    Json,
}

impl Output {
    /// Prints the result of a command in this format.
    pub fn print(self, json: &Value, text: &str) -> Result<(), Failure> {
        match self {
            Output::Table => print(text),
            Output::Json => print(&format!("{json:#}\n")),
        }
    }
}

/// Writes to stdout.
pub fn print(text: &str) -> Result<(), Failure> {
    let mut out = std::io::stdout();
    let written = out.write_all(text.as_bytes()).and_then(|()| out.flush());
    written.map_err(|error| Failure::new(format!("cannot write to standard output: {error}")))
}

/// Says on stderr what a command is doing. A closed stderr does not stop it.
pub fn progress(line: &str) {
    let _ = writeln!(std::io::stderr(), "{line}");
}

/// Rows of equal length, with aligned columns.
pub fn columns(rows: &[Vec<String>]) -> String {
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or_default();
    let line = |row: &Vec<String>| {
        let cells = row.iter().enumerate().map(|(column, cell)| format!("{cell:<0$}  ", width(column)));
        format!("{}\n", cells.collect::<String>().trim_end())
    };
    rows.iter().map(line).collect()
}

/// A table of these fields of an array of objects, with the names of the fields as titles.
pub fn table_of(objects: &Value, fields: &[&str]) -> String {
    let mut rows = vec![fields.iter().map(|field| field.replace('_', " ")).collect()];
    rows.extend(items(objects).map(|object| fields.iter().map(|field| plain(&object[field])).collect()));
    columns(&rows)
}

/// The items of an array. Anything else has none.
pub fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// A value without JSON's quotes and brackets, or a dash if it is empty.
pub fn plain(value: &Value) -> String {
    let text = match value {
        Value::String(text) => text.clone(),
        Value::Null => String::new(),
        Value::Array(values) => values.iter().map(plain).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    };
    if text.is_empty() { "-".into() } else { text }
}
