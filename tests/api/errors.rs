//! Invalid input, boundary values and failures.

mod bad_input;
mod bounds;
