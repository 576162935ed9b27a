//! What the user is told when the program cannot do its work, and the exit code for it.

use std::fmt;
use std::process::ExitCode;

use serde::{Deserialize, Serialize};

/// Decides the exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// The program was called correctly, but the work failed: exit code 1.
    Work,
    /// A flag, an environment variable or a file is wrong: exit code 2.
    Usage,
}

/// An error for the person at the keyboard, printed as `error: ...` and, if something may help, `hint: ...`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// Decides the exit code.
    pub kind: Kind,
    /// What is wrong: the subject, the fault and what is expected.
    pub text: String,
    /// What to do next.
    pub hint: Option<String>,
}

impl Failure {
    /// The work failed.
    pub fn new(text: impl Into<String>) -> Self {
        Failure { kind: Kind::Work, text: text.into(), hint: None }
    }

    /// The work failed with an error whose text says it all.
    pub fn of(error: impl fmt::Display) -> Self {
        Failure::new(error.to_string())
    }

    /// A flag, an environment variable or a file is wrong.
    pub fn usage(text: impl Into<String>) -> Self {
        Failure { kind: Kind::Usage, text: text.into(), hint: None }
    }

    /// Adds what to do next.
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// The exit code of the process.
    pub fn exit_code(&self) -> ExitCode {
        match self.kind {
            Kind::Work => ExitCode::from(1),
            Kind::Usage => ExitCode::from(2),
        }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "error: {}", self.text)?;
        match &self.hint {
            Some(hint) => write!(f, "\nhint: {hint}"),
            None => Ok(()),
        }
    }
}
