"""Retries, delays, dead letters and `work`."""

import asyncio
import threading

import pytest
from support import PATIENCE

import flotilla
from flotilla import Put, QueueCounts


def failures(client, prefix):
    return [(job.attempts, job.last_error) for job in client.jobs(prefix)]


def test_an_exception_counts_as_an_attempt_and_an_interruption_does_not(client, key):
    queue, dead = key + "jobs/", key + "dead/"
    policy = {"attempts": 2, "backoff": 0.01, "failed": dead}
    client.enqueue(queue, "bad")
    client.enqueue(queue, "later", delay=3600)
    client.txn([Put(queue + "own", "later", delay=3600)])
    assert client.queue(queue) == QueueCounts(waiting=1, delayed=2, taken=0)
    for error in GeneratorExit(), ValueError("no"):
        with pytest.raises(type(error)), client.take(queue, **policy):
            raise error
    with client.take(queue, **policy) as job:
        assert (job.attempt, job.last_error) == (2, "ValueError: no")
        assert job.fail("never\udc80") == "failed"
    assert failures(client, dead) == [(2, "never?")]
    assert client.requeue(dead, queue, key=f"{dead}none") == 0
    assert client.requeue(dead, queue) == 1
    assert failures(client, queue) == [(0, None)] * 3


def work(kind, queue, function, **options):
    """Runs a worker of either client. `function` gets the job and the event that stops it."""
    if kind == "blocking":
        stop = threading.Event()
        with flotilla.Client() as client:
            return client.work(queue, lambda job: function(job, stop), stop=stop, **options)

    async def main():
        stop = asyncio.Event()

        async def run(job):
            function(job, stop)

        async with flotilla.AsyncClient() as client, asyncio.timeout(PATIENCE):
            await client.work(queue, run, stop=stop, **options)

    return asyncio.run(main())


@pytest.mark.parametrize("concurrency", [None, 3])
@pytest.mark.parametrize("kind", ["blocking", "asyncio"])
def test_a_worker_goes_on_after_a_failure_only_with_retries(kind, concurrency, key, caplog):
    queue, dead = key + "jobs/", key + "dead/"

    def run(job, stop):
        if job.attempt == 2:
            stop.set()
        if job.entry.text == "bad":
            raise ValueError("bad job")

    with flotilla.Client() as client:
        client.enqueue(queue, "good")
        client.enqueue(queue, "bad")
        with pytest.raises(ValueError, match="bad job"):
            work(kind, queue, run, concurrency=concurrency)
        assert failures(client, queue)[-1] == (0, None)
        work(kind, queue, run, attempts=2, backoff=0.2, failed=dead, concurrency=concurrency)
        assert failures(client, queue) == []
        assert failures(client, dead) == [(2, "ValueError: bad job")]
    assert "attempt 2 of the job" in caplog.text


def test_a_blocking_worker_refuses_an_async_function(key):
    async def run(_job):
        pass

    with flotilla.Client() as client:
        client.enqueue(key, "a")
        with pytest.raises(TypeError, match="AsyncClient"):
            client.work(key, run, backoff=1)
        assert failures(client, key) == [(0, None)]


def test_a_prefix_without_a_separator_gets_a_warning(client, key):
    client.put(key + "mailbox/ada", "letter")
    with pytest.warns(UserWarning, match="separator"), client.take(key + "mail") as job:
        assert job.entry.text == "letter"
