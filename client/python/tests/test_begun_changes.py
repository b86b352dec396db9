"""Each change that has begun before `close` ends as it does without it."""

import asyncio
import contextlib
import io
import re
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import PATIENCE, signals, until

import flotilla
from flotilla import Put

#: The names begin with `p`. The key `k`, the job `q/1` and the TTL group `g` with a key exist.
CHANGES = {
    "put": lambda client, p: client.put(p + "k", "v"),
    "upload": lambda client, p: client.upload(p + "k", io.BytesIO(bytes(2 << 20))),
    "delete": lambda client, p: client.delete(p + "k"),
    "increment": lambda client, p: client.increment(p + "k"),
    "append": lambda client, p: client.append(p + "k", "v"),
    "touch": lambda client, p: client.touch(p + "k", 3600),
    "renew_group": lambda client, p: client.renew_group(p + "g", 7200),
    "delete_group": lambda client, p: client.delete_group(p + "g"),
    "delete_prefix": lambda client, p: client.delete_prefix(p + "q/"),
    "batch": lambda client, p: client.batch([Put(p + "k", "v")]),
    "txn": lambda client, p: client.txn([Put(p + "k", "v")]),
    "update": lambda client, p: client.update([p + "k"], lambda _: [Put(p + "k", "v")]),
    "enqueue": lambda client, p: client.enqueue(p + "q/", "v", idempotency_key=p),
    "requeue": lambda client, p: client.requeue(p + "q/", p + "other/"),
}
#: These methods read, wait or close.
OTHERS = "get list count sizes watch lock holder take work queue jobs download close"
#: The changes of a job. A lock has only the first one.
ENDS = {
    "release": lambda job: job.release(),
    "finish": lambda job: job.finish(),
    "fail": lambda job: job.fail("no"),
}


def methods_of(kind):
    return {name for name in dir(kind) if name[0] != "_" and callable(getattr(kind, name))}


def test_the_tables_have_every_method():
    for kind in flotilla.Client, flotilla.AsyncClient:
        assert methods_of(kind) == {*CHANGES, *OTHERS.split()}
    for kind in flotilla.Job, flotilla.AsyncJob:
        assert methods_of(kind) == {*ENDS, "check"}
    for kind in flotilla.Lock, flotilla.AsyncLock:
        assert methods_of(kind) == {"release", "check"}


def state_of(observer, p):
    def hours(entry):
        return entry.expires_in and round(entry.expires_in.total_seconds() / 3600)

    keys = [(each.key, each.version, each.size, hours(each)) for each in observer.list(p)]
    jobs = [(each.state, each.attempts) for each in observer.jobs(p + "q/")]
    return re.sub(r"\d{15}-[\w-]+", "name", repr((keys, jobs)).replace(p, ""))


def with_blocking_client(name, p, proxy, look, closes):
    """The client is closed during the first request, whose answer is then lost."""
    with flotilla.Client(proxy.url) as client, contextlib.ExitStack() as stack:
        job = stack.enter_context(client.take(p + "q/")) if name in ENDS else None
        has_begun = threading.Event()

        def lose_after_close(_piece):
            proxy.change = lambda piece: piece
            has_begun.set()
            until(lambda: client._cluster.is_closed or not closes)

        before = look()
        proxy.change = lose_after_close
        with ThreadPoolExecutor() as threads:
            call = threads.submit(lambda: ENDS[name](job) if job else CHANGES[name](client, p))
            assert has_begun.wait(PATIENCE)
            client.close() if closes else call.result()
            after = look()
        call.result()
        return before, after


async def with_asynchronous_client(name, p, look, closes):
    """The client is closed before the task of the change has had its first turn."""
    async with flotilla.AsyncClient() as client, contextlib.AsyncExitStack() as stack:
        job = await stack.enter_async_context(client.take(p + "q/")) if name in ENDS else None
        before = look()
        call = asyncio.create_task(ENDS[name](job) if job else CHANGES[name](client, p))
        await (client.close() if closes else call)
        call.result()
        return before, look()


@pytest.mark.parametrize("name", [*CHANGES, *ENDS])
def test_close_lets_a_change_end(kind, name, proxy, observer, key):
    def run(p, closes):
        observer.renew_group(p + "g", 3600)
        observer.txn([Put(p + "k", "1"), Put(p + "q/1", "1"), Put(p + "m", "1", ttl=f"group:{p}g")])

        def look():
            return state_of(observer, p)

        if kind == "blocking":
            return with_blocking_client(name, p, proxy, look, closes)
        return asyncio.run(with_asynchronous_client(name, p, look, closes))

    before, after = run(key + "open/", closes=False)
    assert before != after
    assert run(key + "closed/", closes=True) == (before, after)


def test_close_lets_more_changes_end_than_are_sent_at_a_time(observer, key):
    async def main():
        async with flotilla.AsyncClient(timeout=PATIENCE) as client:
            calls = [asyncio.create_task(client.increment(key)) for _ in range(50)]
            calls += [asyncio.create_task(client.enqueue(key + "q/", "")) for _ in range(20)]
        with pytest.raises(flotilla.NotDoneError, match="closed"):
            await client.increment(key)
        return [call.result() for call in calls]

    asyncio.run(main())
    assert (observer.get(key).text, observer.count(key + "q/")) == ("50", 20)


def test_close_lets_the_changes_of_nested_tasks_end(observer, key):
    async def nested(client):
        await asyncio.gather(asyncio.wait_for(client.increment(key), PATIENCE))

    async def main():
        async with flotilla.AsyncClient(timeout=PATIENCE) as client:
            call = asyncio.create_task(nested(client))
        await call

    asyncio.run(main())
    assert observer.get(key).text == "1"


def test_close_lets_a_change_end_that_makes_other_calls(observer, key):
    observer.put(key + "original", bytes(4 << 20))
    client = flotilla.Client(timeout=PATIENCE)
    with ThreadPoolExecutor() as threads, client.download(key + "original") as download:

        def pieces():
            threads.submit(client.close)
            until(lambda: client._cluster.is_closed)
            client.put(key + "size", str(client.count(key)))
            yield from download

        client.upload(key + "copy", pieces())
    assert (observer.get(key + "copy").size, observer.get(key + "size").text) == (4 << 20, "1")
    with pytest.raises(flotilla.NotDoneError, match="closed"):
        client.get(key)


def test_a_signal_handler_may_close_the_client_of_the_change_that_it_interrupts(observer, key):
    client = flotilla.Client(timeout=PATIENCE)
    with signals(lambda *_: client.close()) as send:

        def decide(_entry):
            send()
            until(lambda: client._cluster.is_closed)
            assert client.get(key) is None
            return [Put(key, "1")]

        client.update([key], decide)
    with pytest.raises(flotilla.NotDoneError, match="closed"):
        client.get(key)
    assert observer.get(key).text == "1"
