#!/usr/bin/env bash
# Torments routers of several processes and real servers, and judges what they
# did. Exit code 0: nothing was wrong.
#
#   scripts/torture.sh [--seed S] [--minutes M] [--preset P] [--slewed] [--dev]
#   scripts/torture.sh --seed S --preset P --again    judges what it kept
#
# With --slewed a time service corrects the servers' clocks all the time: one half runs
# fast by 80,000 parts per million, the other by 500.
# --dev builds in the test profile instead of the release profile, and gives each worker 10 tasks instead of 32.
#
# Presets: ci (a little of everything), kills, network, clocks, memory, changes,
# all, single (one replica), majority (most members away at times), rolling
# (members restarted empty, one after the other), cluster (nodes are slots of a Redis
# Cluster whose servers fail over and whose slots migrate; it judges as it goes). The
# history of the others is kept in target/torture/SEED-PRESET/. Needs redis-server and cc.
#
# The preset `service` runs imperfect applications on a healthy cluster, in rounds of about 20 s
# with at most one event each. It checks that no confirmed lease is lost, free keys are granted, no waiter
# starves, and nothing leaks. It keeps no history.
#
# The preset `shards` has automatic failover on, with short jobs, servers that cannot grant, a stepped clock and one-sided
# partitions, in rounds of about a minute. It keeps no history either. TORTURE_CLI adds a router of another
# version, which also creates the cluster.
#
# The preset `work` checks that no work runs beside the next holder, with the plainest calls and `ringlock exec`,
# under pauses, freezes, partitions and a kill by the job's name. Its control, `with`, must overlap. Its rounds take about
# 25 s, and `ci` begins with one of them. It keeps no history.
#
# The preset `renewals` checks that no lease is lost needlessly: ringlock must keep a lease whenever a plain renewal loop
# beside it had every reply within 2.5 s. Slow commands of other clients, a CPU quota and bursts of calls make the servers
# slow. Each round of about 25 s runs them all, sharded and on a quorum, and `ci` has one round. It keeps no history, and
# needs Redis 7.
#
# The deployment presets mix `ringlock exec` jobs and these events with kills, flushes,
# pauses and network faults. They check exclusion, fence order and recovery at the end.
#
#   failover  promotions that leave the old primary running with its connections; seals; partitions
#   sentinel  SENTINEL FAILOVER on a real Sentinel; seals; partitions
#   stale     jobs with an old address, a shorter max_ttl or no key_prefix in their file
#   partial   jobs that name only some nodes; restarts from snapshots while no router runs
#   blackout  total data loss, empty or from snapshots, with and without running routers
#
# With one or two nodes, `failover` and `sentinel` have partitions instead of seals. One or both
# primaries are cut off with some holders and one of three sentinels, the replicas are promoted,
# and jobs on the other side ask for the same keys. That happens in a second cluster, which only
# the CLI uses; its keys begin with `partition/`. It needs Linux.
#
# The seed also selects the cluster. `failover` has 3, 1, 2 or 5 nodes by the seed modulo 4, and
# `sentinel` 3, 1 or 2 by the seed modulo 3. Four consecutive seeds cover all sizes, and odd seeds
# give `stale` a key_prefix. --minutes is at least 1, and a run is extended until each of
# its events has occurred. TORTURE_CLI names another CLI for the jobs. Runs may share a
# machine, one per core: with more, a seal can expire before `ringlock seal` has reported it.
set -euo pipefail
cd "$(dirname "$0")/.."

seed=$(od -An -N4 -tu4 /dev/urandom | tr -d ' ')
minutes=1
preset=ci
again=
slewed=
profile=release
while [ $# -gt 0 ]; do
  if [ "$1" = --again ]; then again=1; shift; continue; fi
  if [ "$1" = --slewed ]; then slewed=1; shift; continue; fi
  if [ "$1" = --dev ]; then profile=test; shift; continue; fi
  [ $# -ge 2 ] || { echo "$1 needs a value" >&2; exit 2; }
  case $1 in
    --seed) seed=$2 ;;
    --minutes) minutes=$2 ;;
    --preset) preset=$2 ;;
    *) echo "$1 is unknown: --seed, --minutes, --preset, --slewed, --dev, --again" >&2; exit 2 ;;
  esac
  shift 2
done

if [ "$preset" = cluster ]; then
  RINGLOCK_VALKEY_SERVER=${RINGLOCK_VALKEY_SERVER:-$(scripts/server.sh valkey)}
  export RINGLOCK_VALKEY_SERVER RINGLOCK_SEED=$seed TORTURE_MINUTES=$minutes
  exec cargo test --profile "$profile" --all-features --test redis -- --ignored --exact --nocapture \
    slots::load::locks_under_load_for_minutes
fi

out=${CARGO_TARGET_DIR:-$PWD/target}/torture/$seed-$preset
[ -n "$again" ] || rm -rf "$out"
export TORTURE_SEED=$seed TORTURE_MINUTES=$minutes TORTURE_PRESET=$preset TORTURE_OUT=$out TORTURE_AGAIN=$again TORTURE_SLEWED=$slewed
exec cargo test --profile "$profile" --all-features --test torture -- --ignored --exact one_run --nocapture
