//! The source of everything that must be unique: tokens, nonces, ballots, the names
//! of clusters and of in-memory incarnations. Jitter does not use it.
//!
//! Every draw asks the kernel. A generator in this process's memory is copied
//! together with the process: by `fork`, and by a snapshot of a process or of a
//! virtual machine that is started twice. Both copies then draw the same token. A
//! node takes the second acquire with it for a repetition of the first and grants
//! the key twice. The kernel's generator is not copied by `fork`, whatever process
//! number the child has, and is seeded again when a snapshot is started.
//!
//! A draw is a system call of 0.2 to 0.7 µs, unless the C library has a shorter way.
//! That is a fifth of what an acquire and its release cost a busy client. So a router
//! draws the bits of several tokens at a time: see [`TokenBits`].

use std::time::Duration;

use parking_lot::Mutex;
use rand::TryRng;
use rand::rngs::SysRng;
use xxhash_rust::xxh3::xxh3_128;

use crate::clock;
use crate::proto::node::message::Nonce;
use crate::proto::time::Instant;
use crate::runtime::stripes::Striped;

/// 128 bits that no other draw returns.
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
        Err(_) => std::array::from_fn(|_| distinguished(rand::random())),
    }
}

/// How many tokens one draw is for. The kernel returns 256 bytes without interruption.
const SUPPLY: usize = 16;

/// How old bits may be when a token takes them.
///
/// Two copies of a snapshot share what was drawn before it, as they share every attempt
/// that was under way. This adds no more than the attempts of a millisecond. Their
/// requests go to connections that at least one of the copies has lost.
const FRESH: Duration = Duration::from_millis(1);

/// The random bits of one router's tokens. A forked child does not use its copy: the
/// router refuses to work there.
#[derive(Debug, Default)]
pub(crate) struct TokenBits(Striped<Mutex<Supply>>);

#[derive(Debug, Default)]
struct Supply {
    numbers: [u128; SUPPLY],
    left: usize,
    drawn_at: Instant,
}

impl TokenBits {
    /// 128 bits for a token that is used at `now`. No other draw returns them.
    pub(crate) fn next(&self, now: Instant) -> u128 {
        self.0.own().lock().next(now, draw)
    }
}

impl Supply {
    fn next(&mut self, now: Instant, draw: impl FnOnce() -> [u128; SUPPLY]) -> u128 {
        if self.left == 0 || now > self.drawn_at + FRESH {
            (self.numbers, self.left, self.drawn_at) = (draw(), SUPPLY, now);
        }
        self.left -= 1;
        std::mem::take(&mut self.numbers[self.left])
    }
}

/// 64 bits that no other draw returns.
pub(crate) fn unique_id() -> u64 {
    unique() as u64
}

/// The fallback if the kernel returns nothing (a sandbox may forbid the call): a
/// value that a copy of this process would also draw, mixed with data that differs
/// between the copies.
fn distinguished(drawn: u128) -> u128 {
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
        let (mut supply, mut draws) = (Supply::default(), 0);
        let mut next = |micros| {
            let now = Instant::default() + Duration::from_micros(micros);
            let number = supply.next(now, || {
                draws += 1;
                std::array::from_fn(|at| (100 * draws + at) as u128)
            });
            (number / 100, number % 100)
        };
        let first: HashSet<_> = (0..SUPPLY as u64).map(|at| next(at).1).collect();
        assert_eq!(first.len(), SUPPLY);
        // The next draw is for the first token after those, and lasts a millisecond.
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
        let first = distinguished(7);
        let second = loop {
            let next = distinguished(7);
            if next != first {
                break next;
            }
        };
        assert_ne!(first, second);
    }
}
