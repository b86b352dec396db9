"""Retries, delays, dead letters and `work`."""

import asyncio
import contextlib
import json
import re
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest
from support import PATIENCE, signals, until, work

import flotilla
from flotilla import Put, QueueCounts
from flotilla._core.failure_text import failure_text


def failures(client, prefix):
    """Returns the attempts of each job, and the first line of its error."""
    return [(job.attempts, first_line(job.last_error)) for job in client.jobs(prefix)]


def first_line(text):
    return text and text.splitlines()[0]


def test_an_exception_counts_as_an_attempt_and_an_interruption_does_not(client, key):
    queue = key + "jobs/"
    dead = key + "dead/"
    policy = {"attempts": 2, "backoff": 0.01, "failed": dead}
    client.enqueue(queue, "bad")
    client.enqueue(queue, "later", delay=3600)
    client.txn([Put(queue + "own", "later", delay=3600)])
    assert client.queue(queue) == QueueCounts(waiting=1, delayed=2, taken=0)
    for error in GeneratorExit(), ValueError("no"):
        with pytest.raises(type(error)), client.take(queue, **policy):
            raise error
    with client.take(queue, **policy) as job:
        assert (job.attempt, first_line(job.last_error)) == (2, "ValueError: no")
        assert job.fail("never\udc80") == "failed"
    assert failures(client, dead) == [(2, "never?")]
    assert client.requeue(dead, queue, key=f"{dead}none") == 0
    assert client.requeue(dead, queue) == 1
    assert failures(client, queue) == [(0, None)] * 3


@pytest.mark.parametrize("concurrency", [None, 3])
def test_a_worker_goes_on_after_a_failure_only_with_retries(kind, concurrency, key, caplog):
    queue = key + "jobs/"
    dead = key + "dead/"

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


def test_a_queue_without_a_separator_is_refused(kind, client, key):
    client.put(key + "mailbox/ada", "letter")
    for call in (
        lambda name: client.enqueue(name, "job"),
        lambda name: client.take(name, wait=0).__enter__(),
        lambda name: work(kind, name, lambda *_: None, until_empty=True),
        lambda name: client.queue(name),
        lambda name: client.requeue(key + "failed/", name),
    ):
        for name in (key + "mail", key + "é", ""):
            with pytest.raises(ValueError, match="separator"):
                call(name)
    client.put(key + "mail001790000000000-000000-5f0c2a9e", "old job")
    assert client.requeue(key + "mail", key + "mail/") == 1
    assert client.get(key + "mailbox/ada").text == "letter"


class UnprintableError(Exception):
    def __str__(self):
        raise RuntimeError


def test_whatever_a_job_raises_costs_an_attempt_and_the_worker_goes_on(kind, observer, key, caplog):
    errors = [
        SystemExit(1),
        SystemExit(0),
        asyncio.CancelledError(),
        GeneratorExit(),
        StopIteration(),
        BaseException("odd"),
        BaseExceptionGroup("several", [SystemExit(2), OSError()]),
        MemoryError(),
        UnprintableError(),
        flotilla.QueueEmptyError("of another queue", "queue_empty"),
        flotilla.LockLostError("another lock", "lock_lost"),
        flotilla.NotDoneError("another client", "closed"),
        flotilla.OutcomeUnknownError("a write", "timeout"),
    ]
    observer.batch([Put(f"{key}jobs/{at}", str(at)) for at in range(len(errors))])

    def run(job, _stop):
        raise errors[int(job.entry.text)]

    work(kind, key + "jobs/", run, attempts=1, failed=key + "dead/", until_empty=True)
    assert [attempts for attempts, _ in failures(observer, key + "dead/")] == [1] * len(errors)
    assert caplog.text.count("it is now a dead letter") == len(errors)


@pytest.mark.parametrize("error", [SystemExit(1), asyncio.CancelledError()], ids=repr)
def test_a_worker_without_retries_does_not_end_in_silence(kind, observer, key, error):
    def run(_job, _stop):
        raise error

    observer.enqueue(key, "a")
    with pytest.raises((type(error), RuntimeError)) as raised:
        work(kind, key, run)
    assert error in (raised.value, raised.value.__cause__)
    assert observer.queue(key) == QueueCounts(waiting=1, delayed=0, taken=0)


@pytest.mark.parametrize("ending", [SystemExit(1), KeyboardInterrupt()], ids=repr)
def test_a_signal_ends_the_worker_and_costs_no_attempt(kind, observer, key, ending):
    def handler(*_):
        raise ending

    observer.enqueue(key, "a")
    with signals(handler) as send, pytest.raises(type(ending)):
        work(kind, key, lambda *_: (send(), time.sleep(PATIENCE)), backoff=1)
    assert failures(observer, key) == [(0, None)]
    assert observer.queue(key).waiting == 1


def test_an_exit_in_the_block_of_a_job_costs_an_attempt_unless_its_code_is_0(client, key):
    client.enqueue(key, "a")
    for code in 0, 1:
        with pytest.raises(SystemExit), client.take(key, backoff=60):
            sys.exit(code)
    assert failures(client, key) == [(1, "SystemExit: 1")]


def test_an_exit_in_a_task_of_a_job_costs_an_attempt(observer, key):
    async def leave():
        sys.exit(1)

    async def run(_job, _stop):
        async with asyncio.TaskGroup() as group:
            group.create_task(leave())

    observer.enqueue(key, "a")
    with pytest.raises(SystemExit):
        work("asyncio", key, run, backoff=60)
    assert failures(observer, key) == [(1, "SystemExit: 1")]


def test_a_job_stays_if_its_function_has_seen_the_stop(kind, observer, key, caplog):
    def leave_loop(_job, stop):
        for row in range(30):
            if stop.is_set():
                return
            if row == 3:
                stop.set()

    def give_up(job, stop):
        leave_loop(job, stop)
        raise InterruptedError

    def in_pool(job, stop):
        with ThreadPoolExecutor() as pool:
            pool.submit(leave_loop, job, stop).result()

    observer.enqueue(key, "30 rows")
    for function in leave_loop, give_up, in_pool, lambda _job, stop: stop.set() or stop.wait():
        caplog.clear()
        work(kind, key, function, backoff=60)
        assert failures(observer, key) == [(0, None)]
        assert "stays" in caplog.text
    work(kind, key, lambda job, stop: leave_loop(job, stop) or job.finish())
    assert failures(observer, key) == []
    observer.enqueue(key, "ignores the stop")
    work(kind, key, lambda _job, stop: stop.set())
    assert failures(observer, key) == []


def test_a_job_is_done_if_only_the_main_thread_has_seen_the_stop(observer, key):
    stop = threading.Event()
    seen = threading.Event()
    observer.enqueue(key, "ignores the stop")
    with ThreadPoolExecutor() as pool:
        pool.submit(observer.work, key, lambda _: stop.set() or seen.wait(PATIENCE), stop=stop)
        assert stop.wait(PATIENCE)
        assert stop.is_set()
        seen.set()
    assert failures(observer, key) == []


def test_a_job_stays_if_the_program_has_seen_that_its_claim_is_lost(kind, observer, key):
    def leave_loop(job):
        job._claim.renewed -= 600  # No renewal has succeeded, but the node still has the claim.
        assert not job.is_held

    observer.enqueue(key, "a")
    with pytest.raises(flotilla.LockLostError), observer.take(key, ttl=600) as job:
        leave_loop(job)
    work(kind, key, lambda job, stop: leave_loop(job) or stop.set(), ttl=600)
    assert observer.queue(key).waiting == 1


def test_a_job_stays_if_its_function_swallows_a_cancellation(observer, key):
    async def main():
        async def run(_job):
            with contextlib.suppress(asyncio.CancelledError):
                worker.cancel()
                await asyncio.sleep(PATIENCE)

        async with flotilla.AsyncClient() as client:
            worker = asyncio.create_task(client.work(key, run, backoff=60))
            await asyncio.wait([worker], timeout=PATIENCE / 4)
            assert worker.cancelled()
            assert asyncio.all_tasks() == {asyncio.current_task()}

    observer.enqueue(key, "a")
    asyncio.run(main())
    assert observer.queue(key) == QueueCounts(waiting=1, delayed=0, taken=0)


def test_a_function_whose_body_would_not_run_ends_the_worker(client, key):
    def generator(_job):
        yield

    async def asynchronous(_job):
        yield

    async def coroutine(_job):
        pass

    functions = [generator, asynchronous, contextlib.contextmanager(generator)]
    if isinstance(client, flotilla.Client):
        functions.append(coroutine)
    client.enqueue(key, "a")
    for function in functions:
        for given in function, lambda job, function=function: function(job):
            with pytest.raises(TypeError, match=r"generator|AsyncClient"):
                client.work(key, given, backoff=60, until_empty=True)
            assert failures(client, key) == [(0, None)]


def test_a_plain_function_and_a_future_complete_a_job_in_both_clients(client, key):
    seen = []
    with ThreadPoolExecutor() as threads:
        functions = {"plain": seen.append, "future": lambda _: threads.submit(lambda: 1 / 0)}
        for name in functions:
            client.enqueue(key + "jobs/", name)
        policy = {"attempts": 1, "failed": key + "dead/", "until_empty": True}
        client.work(key + "jobs/", lambda job: functions[job.entry.text](job), **policy)
    assert len(seen) == 1
    assert failures(client, key) == [(1, "ZeroDivisionError: division by zero")]


def test_the_error_of_a_job_has_its_causes_and_its_calls_within_the_limit(kind, observer, key):
    def connect():
        raise ConnectionRefusedError("port 25")

    def send_invoice(_job, _stop):
        try:
            connect()
        except OSError as error:
            raise ExceptionGroup("ü" * 2000, [KeyError("mirror is full")]) from error

    observer.enqueue(key + "jobs/", "a")
    work(kind, key + "jobs/", send_invoice, attempts=1, failed=key + "dead/", until_empty=True)
    [letter] = observer.jobs(key + "dead/")
    for text in "ExceptionGroup: üü", "mirror is full", "port 25", "at connect", "at send_invoice":
        assert text in letter.last_error

    errors = [ValueError(f"{at} {'ü' * 500}") for at in range(50)]
    for error, cause in zip(errors, [*errors[1:], errors[0]], strict=True):
        error.__cause__ = cause
    assert len(failure_text(errors[0]).encode()) <= 1000
    assert "caused by: ValueError: 49 ü" in failure_text(errors[0])


def test_a_job_that_hangs_costs_an_attempt_and_the_next_one_runs(kind, observer, key):
    is_over = threading.Event()
    jobs = []

    def run(job, _stop):
        jobs.append(job)
        if job.entry.text == "hangs":
            return is_over.wait(PATIENCE) if kind == "blocking" else asyncio.sleep(PATIENCE)
        return None

    queue = key + "jobs/"
    dead = key + "dead/"
    for value in "hangs", "good":
        observer.enqueue(queue, value)
    with pytest.raises(flotilla.NotDoneError, match="has not ended"):
        work(kind, queue, run, job_timeout=0.01)
    work(kind, queue, run, job_timeout=0.3, attempts=2, failed=dead, until_empty=True)
    is_over.set()
    assert failures(observer, key) == [(2, "the job has not ended within 0.3 s")]
    assert [job.lost.is_set() for job in jobs] == [True, True, False]


def test_a_job_that_hangs_after_its_finish_is_not_called_undone(observer, key):
    def run(job, _stop):
        job.finish()
        is_over.wait(PATIENCE)

    is_over = threading.Event()
    observer.enqueue(key, "a")
    with pytest.raises(flotilla.OutcomeUnknownError, match="has not ended"):
        work("blocking", key, run, job_timeout=1)
    is_over.set()


def test_a_refusal_after_a_lost_answer_does_not_call_a_job_undone(proxy, observer, key):
    def answer(code, applied):
        problem = {"code": code, "detail": code, "retryable": False, "applied": applied}
        body = json.dumps(problem).encode()
        status = 403 if code == "forbidden" else 503
        head = b"HTTP/1.1 %d No\r\ncontent-length: %d\r\n\r\n" % (status, len(body))
        return lambda _piece: head + body

    def run(job):
        proxy.change = answer("outcome_unknown", "unknown")
        with pytest.raises(flotilla.OutcomeUnknownError):
            job.finish()
        proxy.change = answer("forbidden", "no")

    observer.enqueue(key, "a")
    client = flotilla.Client([proxy.url], timeout=2)
    with client, pytest.raises(flotilla.OutcomeUnknownError, match="forbidden"):
        client.work(key, run, ttl=60)


def test_a_job_that_hangs_costs_an_attempt_even_if_it_is_then_given_back(kind, observer, key):
    def blocking(job):
        job.lost.wait(PATIENCE)
        job.release()

    async def awaiting(job):
        try:
            await asyncio.sleep(PATIENCE)
        finally:
            await job.release()

    def run(job, _stop):
        names.append(job.name)
        return blocking(job) if kind == "blocking" else awaiting(job)

    names = []
    observer.batch([Put(f"{key}{at}", "a") for at in range(8)])
    work(kind, key, run, job_timeout=0.05, backoff=3600, concurrency=8, until_empty=True)
    assert len(names) == 8


def test_a_job_stays_and_is_logged_after_any_call_of_fail(kind, observer, key, caplog):
    def run(job, _stop):
        at = datetime.now() if job.entry.text == "no zone" else datetime.now(UTC) + timedelta(1)
        with contextlib.suppress(ValueError):
            job.fail("busy", at=at)  # Nothing awaits it.

    for value in "no zone", "tomorrow":
        observer.enqueue(key, value)
    work(kind, key, run, backoff=3600, until_empty=True)
    assert sorted(round(job.delay / timedelta(hours=1)) for job in observer.jobs(key)) == [1, 24]
    assert caplog.text.count("; it returns after a delay") == 2


def test_an_asyncio_worker_accepts_the_stop_of_a_thread(observer, key):
    stop = threading.Event()

    async def main():
        async with flotilla.AsyncClient() as client:
            await client.work(key, lambda _job: stop.set(), stop=stop)

    observer.enqueue(key, "a")
    rescue = threading.Timer(PATIENCE, stop.set)
    rescue.start()
    asyncio.run(main())
    rescue.cancel()
    assert failures(observer, key) == []


def test_until_empty_waits_for_other_workers_and_retries_but_not_for_delays(kind, observer, key):
    seen = []

    def run(job, _stop):
        seen.append((job.entry.text, job.attempt))
        if job.attempt == 1 and job.entry.text == "other":
            raise OSError

    observer.enqueue(key, "other")
    observer.enqueue(key, "next week", delay=timedelta(days=7))
    with ThreadPoolExecutor() as threads, observer.take(key, ttl=600) as job:
        observer.enqueue(key, "own")
        worker = threads.submit(work, kind, key, run, backoff=0.3, until_empty=True)
        until(lambda: seen)
        time.sleep(0.3)
        job.release()
        worker.result(PATIENCE)
    assert seen == [("own", 1), ("other", 1), ("other", 2)]
    assert observer.queue(key) == QueueCounts(waiting=0, delayed=1, taken=0)


def test_a_function_fails_its_job_for_good_or_names_its_next_attempt(client, key, caplog):
    queue = key + "jobs/"
    dead = key + "dead/"
    tomorrow = datetime.now(UTC) + timedelta(days=1)
    wishes = [{"final": True}, {"delay": timedelta(hours=2)}, {"at": tomorrow}]
    for wish in wishes:
        client.enqueue(queue, "a")
        with client.take(queue, attempts=9, failed=dead) as job:
            for wrong in {"final": True, "delay": 1}, {"at": datetime.now()}:
                with pytest.raises(ValueError, match=r"only one|time zone"):
                    job.fail("no", **wrong)
            job.fail("no", **wish)
    assert failures(client, dead) == [(1, "no")]
    assert [round(job.delay / timedelta(hours=1)) for job in client.jobs(queue)] == [2, 24]

    client.enqueue(queue, "has no place for dead letters")
    with client.take(queue, backoff=60) as job:
        assert job.fail("no", final=True) == "delayed"
    assert "refuses `final`" in caplog.text


def test_a_job_that_blocks_the_event_loop_does_not_repeat_in_silence(observer, key, caplog):
    def run(job, stop):
        until(lambda: observer.holder(job.name) is None)
        stop.set()

    observer.enqueue(key, "a")
    work("asyncio", key, run, ttl=0.5)
    assert re.search("may run again.*longer ttl", caplog.text)


def test_a_take_whose_answer_is_lost_costs_no_attempt(kind, observer, proxy, key):
    attempts = []
    policy = {"ttl": 600, "attempts": 1, "failed": key + "dead/"}

    def run(job, stop):
        attempts.append(job.attempt)
        stop.set()

    def lose_grant():
        observer.enqueue(key + "jobs/", "a")
        losses = iter([None])
        proxy.change = lambda piece: next(losses, piece) if b'"record"' in piece else piece

    lose_grant()
    with flotilla.Client(proxy.url) as client, client.take(key + "jobs/", wait=0, **policy) as job:
        attempts.append(job.attempt)
    lose_grant()
    work(kind, key + "jobs/", run, client={"endpoints": proxy.url}, concurrency=2, **policy)
    assert attempts == [1, 1]
    assert failures(observer, key) == []


def test_the_job_of_a_lost_answer_is_given_back_when_a_node_answers_again(observer, proxy, key):
    name = observer.enqueue(key, "a")
    proxy.change = lambda _: None
    with flotilla.Client(proxy.url, timeout=0.3) as client:
        while observer.holder(name) is None:
            with pytest.raises(flotilla.OutcomeUnknownError), client.take(key, ttl=600):
                pass
        proxy.change = lambda piece: piece
        until(lambda: observer.holder(name) is None)
