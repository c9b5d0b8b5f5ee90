//! The results of work that runs under a lock.

use std::fmt;
use std::sync::Arc;

use crate::error::{Error, Loss};
use crate::proto::lease::Key;

/// The error of [`Router::with`](crate::Router::with): either the work did not run, or the lease
/// was lost before the work finished.
///
/// `?` turns it into an [`Error`], without the output; or into a boxed error, if
/// the output is `'static`, and `Send` and `Sync` where the box requires it.
///
/// ```
/// # #[tokio::main] async fn main() -> Result<(), ringlock::Error> {
/// # let router = ringlock::Router::in_memory(5).await?;
/// use ringlock::WithError;
///
/// match router.with("report", async |_| 6 * 7).await {
///     Ok(output) => println!("{output}, under the lock to the end"),
///     Err(WithError::Lost { output, reason, .. }) => {
///         println!("{output}, but others may have worked too: {reason}");
///     }
///     Err(error) => return Err(error.into()),
/// }
/// # Ok(()) }
/// ```
#[non_exhaustive]
pub enum WithError<T> {
    /// The lock was not granted. The work has not run.
    NotRun(Error),
    /// The work completed, but the lease had already ended, so another client may have held the key
    /// during the work.
    Lost {
        /// The output of the work.
        output: T,
        /// The locked key.
        key: Key,
        /// Why the lease ended.
        reason: Loss,
    },
    /// The lease ended while the work ran, and the work was dropped. Only a call with
    /// [`cancel_on_loss`](crate::Acquire::cancel_on_loss) returns this.
    Canceled {
        /// The locked key.
        key: Key,
        /// Why the lease ended.
        reason: Loss,
    },
}

impl<T> WithError<T> {
    /// Returns the result of work that has finished or was canceled. `lost` is what the release found.
    pub(crate) fn from_work(
        output: Result<T, (Key, Loss)>,
        lost: Option<(Key, Loss)>,
    ) -> Result<T, Self> {
        let output = output.map_err(|(key, reason)| Self::Canceled { key, reason })?;
        Self::unless_lost(output, lost)
    }

    /// Returns `output`, wrapped in an error if the lease was `lost` before the work finished.
    pub(crate) fn unless_lost(output: T, lost: Option<(Key, Loss)>) -> Result<T, Self> {
        match lost {
            None => Ok(output),
            Some((key, reason)) => Err(Self::Lost {
                output,
                key,
                reason,
            }),
        }
    }

    /// Returns the output of the work, if it finished.
    pub fn into_output(self) -> Option<T> {
        match self {
            Self::NotRun(_) | Self::Canceled { .. } => None,
            Self::Lost { output, .. } => Some(output),
        }
    }

    /// Converts the output with `change`.
    pub fn map<U>(self, change: impl FnOnce(T) -> U) -> WithError<U> {
        match self {
            Self::NotRun(error) => WithError::NotRun(error),
            Self::Canceled { key, reason } => WithError::Canceled { key, reason },
            Self::Lost {
                output,
                key,
                reason,
            } => WithError::Lost {
                output: change(output),
                key,
                reason,
            },
        }
    }
}

/// Returns the result of a `scope` call. The work's own error comes before a lost lease.
pub(crate) fn flatten<T, E: From<Error>>(
    outcome: Result<Result<T, E>, WithError<Result<T, E>>>,
) -> Result<T, E> {
    match outcome {
        Ok(output) => output,
        Err(WithError::Lost {
            output: Err(error), ..
        }) => Err(error),
        Err(error) => Err(Error::from(error).into()),
    }
}

/// The result of work that can fail, with any error.
pub(crate) type Fallible<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// Returns the value of fallible work, and converts every failure into an [`Error`].
pub(crate) fn flatten_fallible<T>(
    outcome: Result<Fallible<T>, WithError<Fallible<T>>>,
) -> Result<T, Error> {
    let (output, lost) = match outcome {
        Ok(output) => (output, None),
        Err(WithError::Lost {
            output,
            key,
            reason,
        }) => (output, Some((key, reason))),
        Err(error) => return Err(error.into()),
    };
    match (output, lost) {
        (Ok(value), None) => Ok(value),
        (Ok(_), Some((key, reason))) => Err(Error::Lost { key, reason }),
        (Err(error), lost) => Err(Error::Work {
            error: Arc::new(error),
            lost: lost.map(|(_, reason)| reason),
        }),
    }
}

impl<T> From<WithError<T>> for Error {
    /// Drops the output.
    fn from(error: WithError<T>) -> Self {
        match error {
            WithError::NotRun(error) => error,
            WithError::Lost { key, reason, .. } | WithError::Canceled { key, reason } => {
                Self::Lost { key, reason }
            }
        }
    }
}

impl<T> fmt::Display for WithError<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotRun(error) => error.fmt(f),
            Self::Lost { key, reason, .. } => write!(
                f,
                "the work under {key} finished, but its lease had already ended: {reason}"
            ),
            Self::Canceled { key, reason } => write!(
                f,
                "the work under {key} was canceled, because its lease ended: {reason}"
            ),
        }
    }
}

impl<T> fmt::Debug for WithError<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotRun(error) => f.debug_tuple("NotRun").field(error).finish(),
            Self::Lost { key, reason, .. } => f
                .debug_struct("Lost")
                .field("key", key)
                .field("reason", reason)
                .finish_non_exhaustive(),
            Self::Canceled { key, reason } => f
                .debug_struct("Canceled")
                .field("key", key)
                .field("reason", reason)
                .finish(),
        }
    }
}

impl<T> std::error::Error for WithError<T> {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            // `NotRun` displays as the inner error itself.
            Self::NotRun(error) => error.source(),
            Self::Lost { .. } | Self::Canceled { .. } => None,
        }
    }
}
