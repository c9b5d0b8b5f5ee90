//! Scenarios with readers, and with writers that wait for them.

use crate::engine::check::each_holds;
use crate::engine::properties::{Claim, Seen};
use crate::engine::scenario::{Change, Scenario};
use crate::scenarios::locking::BASE;

/// One node: a reader and a writer that waits for it.
pub(crate) const READ_WRITE: Scenario = Scenario {
    name: "a reader and a writer",
    attempts: [2, 2],
    extends: [1, 0],
    horizon: 3,
    late: 1,
    slow: 1,
    abandons: true,
    coverage: &[
        Seen::Granted,
        Seen::Again,
        Seen::Contended,
        Seen::Awaited,
        Seen::Extended,
        Seen::Lapsed,
    ],
    ..SHARED
};

/// Two readers.
pub(crate) const READERS: Scenario = Scenario {
    name: "two readers",
    reads: [true; 2],
    attempts: [2, 1],
    extends: [0, 1],
    horizon: 3,
    late: 1,
    slow: 1,
    coverage: &[
        Seen::Granted,
        Seen::Again,
        Seen::Extended,
        Seen::ReadTogether,
    ],
    ..SHARED
};

/// Two writers whose second attempts leave intents, which do not block writers.
pub(crate) const WRITERS: Scenario = Scenario {
    name: "two writers that wait",
    reads: [false; 2],
    horizon: 3,
    late: 1,
    slow: 1,
    coverage: &[Seen::Granted, Seen::Again, Seen::Contended],
    ..SHARED
};

/// A quorum of three: a reader and a writer.
pub(crate) const READ_WRITE_OF_THREE: Scenario = Scenario {
    name: "a reader and a writer, quorum of three",
    nodes: 3,
    replicas: 3,
    coverage: &[
        Seen::Granted,
        Seen::Again,
        Seen::Contended,
        Seen::Awaited,
        Seen::WroteBack,
    ],
    ..SHARED
};

/// Like `READ_WRITE_OF_THREE`, with an extend that re-creates missing entries.
pub(crate) const READ_EXTENDS_OF_THREE: Scenario = Scenario {
    name: "a reader that extends, quorum of three",
    attempts: [1, 1],
    extends: [1, 0],
    coverage: &[Seen::Granted, Seen::Contended, Seen::Extended, Seen::Healed],
    ..READ_WRITE_OF_THREE
};

/// A quorum of three: two readers.
pub(crate) const READERS_OF_THREE: Scenario = Scenario {
    name: "two readers, quorum of three",
    reads: [true; 2],
    attempts: [2, 1],
    horizon: 1,
    coverage: &[Seen::Granted, Seen::Again, Seen::ReadTogether],
    ..READ_WRITE_OF_THREE
};

/// A writer downgrades and shares the key with another reader.
pub(crate) const DOWNGRADE: Scenario = Scenario {
    name: "a writer that becomes a reader",
    reads: [false, true],
    extends: [2, 0],
    horizon: 3,
    late: 1,
    slow: 1,
    downgrades: true,
    coverage: &[
        Seen::Granted,
        Seen::Again,
        Seen::Contended,
        Seen::Downgraded,
        Seen::ReadTogether,
    ],
    ..SHARED
};

/// Like `DOWNGRADE`, with three replicas that learn of the downgrade one by one.
pub(crate) const DOWNGRADE_OF_THREE: Scenario = Scenario {
    name: "a writer that becomes a reader, of three",
    nodes: 3,
    replicas: 3,
    attempts: [1, 2],
    extends: [1, 0],
    horizon: 1,
    late: 0,
    slow: 0,
    ..DOWNGRADE
};

/// A reader whose process dies, and a writer that waits for it.
pub(crate) const READER_DIES: Scenario = Scenario {
    name: "a reader dies",
    attempts: [1, 3],
    horizon: 4,
    drops: 1,
    late: 1,
    dies: true,
    coverage: &[Seen::Granted, Seen::Again, Seen::Contended, Seen::Died],
    ..SHARED
};

/// A newer view spreads among three nodes.
pub(crate) const READ_VIEWS: Scenario = Scenario {
    name: "a reader and a writer, two views at once",
    attempts: [1, 2],
    horizon: 1,
    change: Change::Adopt,
    coverage: &[
        Seen::Granted,
        Seen::Again,
        Seen::Contended,
        Seen::Stale,
        Seen::Moved,
    ],
    ..READ_WRITE_OF_THREE
};

const SHARED: Scenario = Scenario {
    reads: [true, false],
    intent: 1,
    claims: Claim::SHARED,
    ..BASE
};

each_holds! {
    a_reader_and_a_writer_break_no_claim: READ_WRITE,
    two_readers_break_no_claim: READERS,
    two_writers_that_wait_break_no_claim: WRITERS,
    #[ignore = "long: scripts/model.sh; the mutants of this scenario are not ignored"]
    a_reader_and_a_writer_of_three_break_no_claim: READ_WRITE_OF_THREE,
    a_reader_that_extends_breaks_no_claim: READ_EXTENDS_OF_THREE,
    two_readers_of_three_break_no_claim: READERS_OF_THREE,
    #[ignore = "long: scripts/model.sh; the mutants of this scenario are not ignored"]
    a_writer_that_becomes_a_reader_breaks_no_claim: DOWNGRADE,
    #[ignore = "long: scripts/model.sh"]
    a_writer_of_three_that_becomes_a_reader_breaks_no_claim: DOWNGRADE_OF_THREE,
    a_reader_that_dies_breaks_no_claim: READER_DIES,
    #[ignore = "minutes: scripts/model.sh"]
    readers_under_two_views_break_no_claim: READ_VIEWS,
}
