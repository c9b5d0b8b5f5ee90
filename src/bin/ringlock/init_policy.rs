//! Whether a command that locks may create a cluster.

use ringlock::Init;

use crate::config_source::variable;
use crate::output::{Exit, Failure, printable};

/// Returns the policy that applies. `--no-init` overrides `RINGLOCK_INIT`, which overrides the
/// `configured` policy.
pub(crate) fn resolve(configured: Init, no_init: bool) -> Result<Init, Failure> {
    let from_environment = match variable("RINGLOCK_INIT") {
        None => configured,
        Some(value) => match value.to_string_lossy().trim().trim_matches(['"', '\'']) {
            "never" => Init::Never,
            "wait" => Init::Wait,
            other => {
                let other = printable(other.as_bytes());
                let message = format!("RINGLOCK_INIT is `{other}`, but must be `never` or `wait`");
                return Err(Failure::new(Exit::Usage, message).next("correct it, or unset it"));
            }
        },
    };
    Ok(if no_init {
        Init::Never
    } else {
        from_environment
    })
}
