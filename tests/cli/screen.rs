//! Output and job control at a terminal. Python provides the pseudo-terminal.

mod display;
mod job_control;
mod top;
mod widths;
