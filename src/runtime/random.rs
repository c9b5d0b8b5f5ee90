//! Randomness for values that must be unique: tokens, nonces, ballots, cluster names and the
//! incarnations of in-memory nodes. Jitter does not use this module.
//!
//! All bits come from the kernel (PROTOCOL B15). A user-space generator is duplicated by `fork`,
//! and by restoring a process or VM snapshot twice. Both copies would then generate the same token,
//! and a node would treat the second acquire as a retry of the first and grant the key twice. The
//! kernel's generator is not copied by `fork`, whatever the child's PID, and is reseeded when a
//! snapshot is restored.
//!
//! The system call takes 0.2 to 0.7 µs unless the C library has a fast path. That is a fifth of a
//! busy client's cost for an acquire and release, so a router fetches the bits for several tokens
//! at once: see [`TokenBits`].

use std::time::Duration;

use parking_lot::Mutex;
use rand::TryRng;
use rand::rngs::SysRng;
use xxhash_rust::xxh3::xxh3_128;

use crate::clock;
use crate::proto::lease::stamped;
use crate::proto::node::message::Nonce;
use crate::proto::time::Instant;
use crate::runtime::stripes::Striped;

/// Returns 128 fresh random bits.
pub(crate) fn unique() -> u128 {
    let [number] = draw();
    number
}

/// Returns a nonce that was never used.
pub(crate) fn fresh_nonce() -> Nonce {
    format!("{:032x}", unique()).into()
}

fn draw<const N: usize>() -> [u128; N] {
    let mut numbers = [[0; 16]; N];
    match SysRng.try_fill_bytes(numbers.as_flattened_mut()) {
        Ok(()) => numbers.map(u128::from_ne_bytes),
        Err(_) => std::array::from_fn(|_| mix_with_pid_and_time(rand::random())),
    }
}

/// The number of tokens per system call. The kernel returns up to 256 bytes without interruption.
const TOKENS_PER_BATCH: usize = 16;

/// The maximum age of buffered random bits.
///
/// Two copies of a snapshot share the buffered bits, just as they share every attempt in flight.
/// The buffer adds at most one millisecond of attempts, whose requests go to connections that at
/// least one copy has lost.
const BUFFER_TTL: Duration = Duration::from_millis(1);

/// A buffer of random bits for one router's tokens. A forked child never uses its copy, because the
/// router rejects all calls there.
#[derive(Debug, Default)]
pub(crate) struct TokenBits(Striped<Mutex<TokenBuffer>>);

#[derive(Debug, Default)]
struct TokenBuffer {
    numbers: [u128; TOKENS_PER_BATCH],
    left: usize,
    drawn_at: Instant,
}

impl TokenBits {
    /// Returns unused bits for a token that is created at `now`.
    pub(crate) fn next(&self, now: Instant) -> u128 {
        self.0.local().lock().next(now, || {
            let seconds = clock::unix_seconds();
            draw().map(|random| stamped(random, seconds))
        })
    }
}

impl TokenBuffer {
    fn next(&mut self, now: Instant, draw: impl FnOnce() -> [u128; TOKENS_PER_BATCH]) -> u128 {
        if self.left == 0 || now > self.drawn_at + BUFFER_TTL {
            (self.numbers, self.left, self.drawn_at) = (draw(), TOKENS_PER_BATCH, now);
        }
        self.left -= 1;
        std::mem::take(&mut self.numbers[self.left])
    }
}

/// Returns 64 fresh random bits.
pub(crate) fn unique_id() -> u64 {
    unique() as u64
}

/// Mixes a user-space random value with the PID and the time, which differ between copies of a
/// process. This is the fallback if the system call fails, for example in a sandbox.
fn mix_with_pid_and_time(drawn: u128) -> u128 {
    let mut text = drawn.to_ne_bytes().to_vec();
    text.extend(std::process::id().to_ne_bytes());
    text.extend(clock::now().as_nanos().to_ne_bytes());
    xxh3_128(&text)
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn no_draw_is_made_twice() {
        let drawn: HashSet<u128> = (0..10_000).map(|_| unique()).collect();
        assert_eq!(drawn.len(), 10_000);
        let halves: HashSet<u64> = drawn.iter().map(|drawn| (drawn >> 64) as u64).collect();
        assert_eq!(halves.len(), 10_000, "both halves are random");
    }

    #[test]
    fn tokens_take_fresh_bits_and_each_of_them_once() {
        let (mut supply, mut draws) = (TokenBuffer::default(), 0);
        let mut next = |micros| {
            let now = Instant::default() + Duration::from_micros(micros);
            let number = supply.next(now, || {
                draws += 1;
                std::array::from_fn(|at| (100 * draws + at) as u128)
            });
            (number / 100, number % 100)
        };
        let first: HashSet<_> = (0..TOKENS_PER_BATCH as u64).map(|at| next(at).1).collect();
        assert_eq!(first.len(), TOKENS_PER_BATCH);
        // The next token refills the buffer, which is then valid for a millisecond.
        for (micros, draw) in [(20, 2), (1020, 2), (1021, 3), (5000, 4)] {
            assert_eq!(next(micros).0, draw, "at {micros}");
        }
    }

    #[test]
    fn threads_share_no_token() {
        let bits = TokenBits::default();
        let draw = || (0..10_000).map(|_| bits.next(clock::now())).collect();
        let drawn: Vec<Vec<u128>> = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..12).map(|_| scope.spawn(draw)).collect();
            let ended = threads.into_iter().map(|thread| thread.join());
            ended.map(Result::unwrap).collect()
        });
        let distinct: HashSet<_> = drawn.into_iter().flatten().collect();
        assert_eq!(distinct.len(), 12 * 10_000);
    }

    #[test]
    fn without_the_kernel_two_draws_of_one_generator_differ_by_the_time() {
        let first = mix_with_pid_and_time(7);
        let second = loop {
            let next = mix_with_pid_and_time(7);
            if next != first {
                break next;
            }
        };
        assert_ne!(first, second);
    }
}
