"""Locks and queues."""

import asyncio
import math
import threading
import time
from contextlib import asynccontextmanager, contextmanager
from datetime import UTC, datetime, timedelta

import pytest
from support import PATIENCE, until

import flotilla
from flotilla import Put


def test_a_lock_has_one_holder(client, key):
    with client.lock(key, owner="first", value="host-7") as lock:
        assert client.holder(key) == flotilla.Holder("first", lock.token, b"host-7")
        for wait in 0, 0.1:
            with pytest.raises(flotilla.LockedError), client.lock(key, wait=wait):
                pass
    # Those who have given up are no longer in the queue.
    assert client.holder(key) is None
    assert not lock.is_held
    assert not lock.lost.is_set()
    with pytest.raises(flotilla.LockLostError):
        client.put(key, "late", fence=lock)


def test_a_wait_that_ends_between_two_requests_leaves_the_queue(proxy, key):
    proxy.change = lambda piece: time.sleep(0.06) or piece
    with flotilla.Client() as client, flotilla.Client(proxy.url) as slow:
        with client.lock(key), pytest.raises(flotilla.LockedError), slow.lock(key, wait=0.05):
            pass
        assert client.holder(key) is None


def test_locks_of_both_clients_outlive_their_ttl_and_a_wait_outlives_three_seconds(key):
    async def hold():
        async with flotilla.AsyncClient() as other, other.lock(key + "b", ttl=6) as second:
            with pytest.raises(flotilla.LockedError):
                async with other.lock(key + "a", wait=6.2):
                    pass
            await other.put(key, "b", fence=second)

    with flotilla.Client() as client, client.lock(key + "a", ttl=6) as first:
        asyncio.run(hold())
        client.put(key, "a", fence=first)


def wait_for(lost):
    if isinstance(lost, threading.Event):
        assert lost.wait(PATIENCE)
    else:
        lost._wrap(asyncio.wait_for(lost._inner.wait(), PATIENCE))


def test_a_lock_that_was_taken_over_reports_its_loss(client, key):
    def work():
        with client.lock(key, owner="same", ttl=6) as lock, client.lock(key, owner="same"):
            wait_for(lock.lost)
            assert not lock.is_held

    with pytest.raises(flotilla.LockLostError, match="token"):
        work()


def test_the_end_of_a_block_reports_a_loss_that_no_renewal_has_seen(client, key):
    with (
        pytest.raises(flotilla.LockLostError),
        client.lock(key, owner="same", ttl=60),
        client.lock(key, owner="same"),
    ):
        pass


def test_a_holder_that_is_cut_off_stops_before_the_next_one_begins(proxy, key):
    seen = []

    def work():
        with flotilla.Client(proxy.url) as cut, cut.lock(key, ttl=1) as lock:
            proxy.close()
            with flotilla.Client() as other, other.lock(key, wait=math.inf) as successor:
                seen.extend([lock.is_held, successor.token > lock.token])
                wait_for(lock.lost)

    with pytest.raises(flotilla.LockLostError):
        work()
    assert seen == [False, True]


def test_a_lost_answer_to_a_release_is_no_loss(connect, proxy, key):
    client = connect(proxy.url)
    proxy.lose(1)
    with client.lock(key, ttl=60):
        proxy.lose(1)
    assert client.holder(key) is None


def test_a_cancelled_task_releases_its_lock(key):
    async def hold(client, begun):
        async with client.lock(key, ttl=600):
            begun.set()
            await asyncio.sleep(PATIENCE)

    async def cancel():
        async with flotilla.AsyncClient() as client, asyncio.timeout(PATIENCE):
            task = asyncio.create_task(hold(client, begun := asyncio.Event()))
            await begun.wait()
            task.cancel()
            await asyncio.wait([task])
            assert asyncio.all_tasks() == {asyncio.current_task()}

    asyncio.run(cancel())
    with flotilla.Client() as client:
        until(lambda: client.holder(key) is None)


def test_a_cancelled_take_gives_back_a_job_whose_answer_does_not_arrive(proxy, key):
    is_granted = threading.Event()
    is_over = threading.Event()

    def hold_back(piece):
        if b'"record"' in piece:
            is_granted.set()
            is_over.wait(PATIENCE)
        return piece

    async def cancel():
        async with flotilla.AsyncClient(proxy.url, timeout=PATIENCE) as client:
            task = asyncio.create_task(client.take(key, ttl=600).__aenter__())
            assert await asyncio.to_thread(is_granted.wait, PATIENCE)
            task.cancel()
            await asyncio.wait([task])

    with flotilla.Client() as client:
        name = client.enqueue(key, "a")
        proxy.change = hold_back
        asyncio.run(cancel())
        is_over.set()
        until(lambda: client.holder(name) is None)


def test_jobs_come_in_order_and_return_after_an_exception(client, key):
    names = [client.enqueue(key, value) for value in "ab"]
    with pytest.raises(ZeroDivisionError), client.take(key):
        _ = 1 / 0
    for name, value in zip(names, "ab", strict=True):
        with client.take(key) as job:
            assert (job.entry.key, job.entry.text) == (name, value)
    with pytest.raises(flotilla.QueueEmptyError), client.take(key, wait=0.05):
        pass
    assert list(client.list(key)) == []


def test_a_job_that_was_given_back_cannot_be_finished(client, key):
    name = client.enqueue(key + "jobs/", "a")
    with client.take(key + "jobs/") as job:
        job.release()
        for writes in [], [Put(key + "result", "x")]:
            with pytest.raises(flotilla.LockLostError):
                job.finish(writes)
    assert [entry.key for entry in client.list(key)] == [name]


def test_a_lock_refuses_a_generator_behind_another_decorator(key):
    def body():
        yield

    async def asynchronous():
        yield

    hidden = contextmanager(body), asynccontextmanager(asynchronous), lambda: body()
    with flotilla.Client() as client:
        for function in hidden:
            with pytest.raises(TypeError, match="released before the body"):
                client.lock(key)(function)()
        assert list(client.lock(key)(lambda: (each for each in "a"))()) == ["a"]


def test_a_job_that_is_written_back_keeps_its_time(key):
    at = datetime.now(UTC) + timedelta(hours=2)
    with flotilla.Client() as client:
        job = client.enqueue(key + "/", "old", at=at)
        ways = [
            lambda _: client.update([job], lambda _: [Put(job, "new")]),
            lambda revision: client.put(job, "new", if_revision=revision),
            lambda revision: client.upload(job, [b"new"], if_revision=revision),
            lambda revision: client.batch([Put(job, "new", if_revision=revision)]),
        ]
        for version, way in enumerate(ways, 2):
            way(client.get(job).revision)
            assert client.get(job).version == version
            assert next(iter(client.jobs(key + "/"))).delay > timedelta(hours=1)
        with pytest.raises(flotilla.NotDoneError, match="expire"):
            client.put(job, "new", if_revision=client.get(job).revision, ttl=60)
        with pytest.raises(ValueError, match="time zone"):
            client.enqueue(key + "/", "job", at=at.replace(tzinfo=None))
