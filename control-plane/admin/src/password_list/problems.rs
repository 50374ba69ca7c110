//! Collects the errors in a list, so that they can be reported together.
use std::fmt;

/// The maximum number of problems to show. The rest are only counted.
const SHOWN_MAX: usize = 20;

/// The problems in a list, displayed one per line.
#[derive(Debug, Default)]
pub struct PasswordListErrors {
    shown: Vec<String>,
    count: usize,
}

impl PasswordListErrors {
    /// Creates a collection with a single problem.
    pub fn one(line: usize, problem: impl fmt::Display) -> PasswordListErrors {
        let mut problems = PasswordListErrors::default();
        problems.add(line, problem);
        problems
    }

    /// Records a problem.
    pub fn add(&mut self, line: usize, problem: impl fmt::Display) {
        self.count += 1;
        if self.shown.len() < SHOWN_MAX {
            self.shown.push(format!("line {line}: {problem}"));
        }
    }

    /// Returns `read` if no problems were recorded.
    ///
    /// # Errors
    /// The problems, if there are any.
    pub fn into_result<T>(self, read: T) -> Result<T, PasswordListErrors> {
        if self.count == 0 { Ok(read) } else { Err(self) }
    }
}

impl fmt::Display for PasswordListErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.shown.join("\n"))?;
        match self.count - self.shown.len() {
            0 => Ok(()),
            more => write!(f, "\nand {more} more"),
        }
    }
}
