"""Random interruptions, and a burst. test/python/applications.test.ts runs this file."""

import asyncio
import contextlib
import faulthandler
import io
import os
import random
import signal
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import anyio
import httpx
import pytest
from support import IS_FULL, PATIENCE, until, urls

import flotilla

INTERRUPTIONS = 5000 if IS_FULL else 200
SEED = int(os.environ.get("SEED") or random.randrange(1 << 31))
KINDS = ("lock", "lock", "take", "get", "list", "watch", "upload")
#: No lock that is left behind expires during the trial.
TTL = 3600

# An interruption can come between the creation of a socket and the `try` that closes it, or within
# a finalizer. Python then closes the socket, or drops the exception, and warns.
pytestmark = pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")


class Trial:
    """Chooses the calls, and moments within the time that each kind of call takes."""

    def __init__(self, key):
        self.key, self.random = key, random.Random(SEED)
        self.hits, self.began = Counter(), time.monotonic()
        self.is_over = threading.Event()
        self._seconds = dict.fromkeys(KINDS, 0.005)

    def __iter__(self):
        print(f"\nSEED={SEED}")
        while self.hits.total() < INTERRUPTIONS:
            faulthandler.dump_traceback_later(PATIENCE, exit=True, file=sys.__stderr__)
            kind = self.random.choice(KINDS)
            before = self.hits[kind]
            yield kind, self.random.uniform(1e-6, self._seconds[kind])
            self._seconds[kind] *= 1.02 if self.hits[kind] > before else 0.9
        faulthandler.cancel_dump_traceback_later()

    def check(self, name):
        def locks():
            query = {"prefix": self.key}
            return httpx.get(f"{urls()[0]}/v1/locks", params=query, verify=False, trust_env=False)

        self.is_over.set()
        until(lambda: locks().json()["items"] == [])
        seconds = time.monotonic() - self.began
        print(f"figure: {name}: {self.hits.total()} interruptions in {seconds:.0f} s, SEED={SEED}")


class GiveBackError(Exception):
    pass


def work(client, key, kind):
    if kind == "lock":
        with client.lock(key + "lock", ttl=TTL, wait=PATIENCE / 2) as lock:
            lock.check()
    elif kind == "take":
        with contextlib.suppress(GiveBackError), client.take(key + "job/", ttl=TTL, wait=30):
            raise GiveBackError
    elif kind == "get":
        assert client.get(key + "value").text == key
    elif kind == "list":
        assert [each.text for each in client.list(key + "value")] == [key]
    elif kind == "watch":
        with client.watch(key=key + "value", initial=True) as events:
            assert next(events).entry.text == key
    else:
        client.upload(key + "value", io.BytesIO(key.encode()))


async def async_work(client, key, kind):
    if kind == "lock":
        async with client.lock(key + "lock", ttl=TTL, wait=PATIENCE / 2):
            await asyncio.sleep(0.001)
    elif kind == "take":
        with contextlib.suppress(GiveBackError):
            async with client.take(key + "job/", ttl=TTL, wait=30):
                raise GiveBackError
    elif kind == "get":
        assert (await client.get(key + "value")).text == key
    elif kind == "list":
        assert [each.text async for each in client.list(key + "value")] == [key]
    elif kind == "watch":
        async with client.watch(key=key + "value", initial=True) as events:
            assert (await anext(events)).entry.text == key
    else:
        await client.upload(key + "value", iter([key.encode()]))


@pytest.fixture
def trial(key):
    """A rival takes the lock and the job by turns, so that some interruptions hit a wait."""

    def compete():
        while not started.is_over.wait(0.02):
            for claim, name in (client.lock, "lock"), (client.take, "job/"):
                with contextlib.suppress(GiveBackError), claim(key + name, ttl=TTL, wait=30):
                    time.sleep(0.005)
                    raise GiveBackError

    started = Trial(key)
    with flotilla.Client(timeout=PATIENCE) as client, ThreadPoolExecutor() as pool:
        client.put(key + "value", key)
        client.put(key + "job/", "a")
        rival = pool.submit(compete)
        yield started
        started.is_over.set()
        faulthandler.cancel_dump_traceback_later()
        rival.result()


def test_exceptions_of_signal_handlers_leave_no_hang_and_no_lock(trial, key, monkeypatch):
    def handler(*_):
        if is_armed:
            raise error

    # pytest fails if its hook for dropped exceptions is interrupted. A built-in one cannot be.
    monkeypatch.setattr(sys, "unraisablehook", id)
    is_armed = False
    before = signal.signal(signal.SIGALRM, handler)
    with flotilla.Client(timeout=PATIENCE / 2) as client:
        for kind, seconds in trial:
            error = trial.random.choice([KeyboardInterrupt, TimeoutError, RuntimeError])
            try:
                try:
                    is_armed = True
                    # Each third interruption is followed by more of them.
                    again = seconds if trial.random.random() < 1 / 3 else 0
                    signal.setitimer(signal.ITIMER_REAL, seconds, again and again + 0.0002)
                    work(client, key, kind)
                finally:
                    is_armed = False
            except error:
                trial.hits[kind] += 1
            signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)
        trial.check("signals")


def test_cancellations_leave_no_hang_and_no_lock(trial, key):
    async def by_scope(call, seconds):
        with anyio.move_on_after(seconds) as scope:
            await call
        return scope.cancelled_caught

    async def by_task(call, seconds):
        task = asyncio.create_task(call)
        await asyncio.wait([task], timeout=seconds)
        for _ in range(trial.random.randint(1, 3)):
            task.cancel()
            await asyncio.wait([task], timeout=trial.random.uniform(0, seconds))
        await asyncio.wait([task])
        return task.cancelled() or task.result()

    async def main():
        async with flotilla.AsyncClient(timeout=PATIENCE / 2) as client:
            for kind, seconds in trial:
                interrupt = trial.random.choice([by_scope, by_task])
                trial.hits[kind] += bool(await interrupt(async_work(client, key, kind), seconds))
            await asyncio.sleep(0.01)
            assert asyncio.all_tasks() == {asyncio.current_task()}

    asyncio.run(main())
    trial.check("cancellations")


def test_a_burst_of_1000_increments_counts_1000(key):
    async def main():
        async with flotilla.AsyncClient(timeout=PATIENCE) as client:
            return await asyncio.gather(*(client.increment(key) for _ in range(1000)))

    began, processor = time.monotonic(), time.process_time()
    assert sorted(asyncio.run(main())) == list(range(1, 1001))
    seconds, used = time.monotonic() - began, time.process_time() - processor
    print(f"\nfigure: a burst of 1000 in {seconds:.1f} s, with {used:.2f} s of processor time")
