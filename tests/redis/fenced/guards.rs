//! What a fenced call makes of a guard, which knows more than its token.

use std::time::Duration;

use redis::{Cmd, pipe};
use ringlock::redis::{Fenced, FencedBatch, is_late};
use ringlock::{MemoryNode, Router, blocking};
use ringlock_test_support::RedisServer;
use ringlock_test_support::edition::Edition;

use super::{query, run};

fn router() -> (MemoryNode, blocking::Router) {
    let node = MemoryNode::new("a");
    let builder = Router::builder().memory_node(node.clone());
    (node, blocking::Router::build(builder).unwrap())
}

#[test]
fn a_guard_that_knows_of_its_loss_needs_the_fence_key() {
    for edition in Edition::configured() {
        let ((node, router), server) = (router(), RedisServer::start_edition(edition, &[]));
        let mut data = server.client();
        let stale = router.acquire("a").lock().unwrap();
        let write = Cmd::set("a", "stale");
        write.fenced("a", &stale).exec(&mut data).unwrap();
        // These are prepared before the loss, and sent after it.
        let single = write.fenced("a", &stale);
        let mut batch = FencedBatch::new();
        batch.add(single.clone()).add(write.fenced("b", &stale));
        node.delete(stale.key());
        stale.extend().unwrap_err();
        // The stored fence proves that no later holder has used the resource.
        single.clone().exec(&mut data).unwrap();

        let next = router.acquire("a").lock().unwrap();
        Cmd::set("a", "next")
            .fenced("a", &next)
            .exec(&mut data)
            .unwrap();
        run(&mut data, "DEL {a}!f");
        assert!(is_late(&single.exec(&mut data).unwrap_err()), "{edition:?}");
        let results = batch.exec(&mut data);
        assert!(results.iter().all(|it| it.as_ref().is_err_and(is_late)));
        let transaction = pipe().atomic().set("a", "stale").clone();
        assert!(is_late(
            &transaction.fenced("a", &stale).exec(&mut data).unwrap_err()
        ));
        assert_eq!(query::<Vec<String>>(&mut data, "KEYS *"), ["a"]);
        assert_eq!(query::<String>(&mut data, "GET a"), "next");
    }
}

#[test]
fn the_fence_key_of_a_deleted_resource_lasts_a_day() {
    const NONE: i64 = 0;
    for edition in Edition::configured() {
        let ((_, router), server) = (router(), RedisServer::start_edition(edition, &[]));
        let (guard, mut data) = (router.acquire("a").lock().unwrap(), server.client());
        // Each line is a call, and the days that the fence key has after it.
        for (line, days) in [
            ("SET job 1", NONE),
            ("DEL job; INCR done", 1),
            ("GET job", 1),
            ("SET job 1 EX 100", 30),
            ("DEL job:tmp", 30),
            ("RPUSH job:log 1 2; DEL job", NONE),
            ("LPOP job:log", NONE),
            ("LPOP job:log", 1),
            ("SET record 1", 30),
            ("GET record", 30),
            ("DEL record", 1),
            ("bare GET job", 30),
            ("bare SET job 1", NONE),
            ("bare DEL job", 30),
            ("long GET job", 90),
            ("DEL job", 90),
        ] {
            let mut call = pipe();
            for command in line
                .trim_start_matches(char::is_lowercase)
                .trim()
                .split("; ")
            {
                call.add_command(Cmd::new().arg(Vec::from_iter(command.split(' '))).take());
            }
            let call = match line.split(' ').next() {
                Some("bare") => call.fenced("job", guard.fence()),
                Some("long") => call
                    .fenced("job", &guard)
                    .fence_ttl(Duration::from_hours(90 * 24)),
                _ => call.fenced("job", &guard),
            };
            call.exec(&mut data).unwrap();
            let seconds: i64 = query(&mut data, "TTL {job}!f");
            assert_eq!((seconds + 60) / 86_400, days, "{edition:?}: {line}");
            assert_ne!(seconds, -2);
        }
    }
}
