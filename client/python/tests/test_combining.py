"""Concurrent adds, takes and finishes share requests."""

import asyncio
import re
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import PATIENCE, work

import flotilla
from flotilla._io import blocking, combining


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    """On a busy machine, threads need longer to meet."""
    monkeypatch.setattr(combining, "_GATHER_SECONDS", 0.02)


def add_all(kind, url, queue, values):
    """Adds jobs at the same time. Returns their keys or exceptions."""
    if kind == "blocking":
        with (
            flotilla.Client(url, timeout=PATIENCE) as client,
            ThreadPoolExecutor(len(values)) as threads,
            # With another call in progress, each add waits for others.
            blocking._combiner_of(client._pool).counted(),
        ):
            together = threading.Barrier(len(values))

            def add(value):
                together.wait(PATIENCE)
                return client.enqueue(queue, value, delay=1e9 if value == b"bad" else None)

            futures = [threads.submit(add, value) for value in values]
            return [each.exception() or each.result() for each in futures]

    async def main():
        async with flotilla.AsyncClient(url, timeout=PATIENCE) as client:
            adds = (client.enqueue(queue, v, delay=1e9 if v == b"bad" else None) for v in values)
            return await asyncio.gather(*adds, return_exceptions=True)

    return asyncio.run(main())


def count(proxy, start):
    return sum(piece.startswith(start) for piece in proxy.requests)


VALUES = [b"", b"\xff\n", bytes(20_000), *(b"%d" % at for at in range(29))]


def test_concurrent_adds_share_requests_and_have_their_own_results(kind, observer, proxy, key):
    *names, error = add_all(kind, proxy.url, key, [*VALUES, b"bad"])
    assert {entry.key: entry.value for entry in observer.list(key)} == dict(
        zip(names, VALUES, strict=True)
    )
    assert isinstance(error, flotilla.NotDoneError)
    assert count(proxy, (b"PUT", b"POST")) < len(VALUES) / 2


@pytest.mark.parametrize(
    "instead",
    [
        None,
        b"HTTP/1.1 502 No\r\ncontent-length: 0\r\nconnection: close\r\n\r\n",
        b"HTTP/1.1 404 No\r\ncontent-length: 0\r\nconnection: close\r\n\r\n",
        b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\nconnection: close\r\n\r\nhi",
        b"HTTP/1.1 200 OK\r\ncontent-type: application/vnd.flotilla.combined\r\n\r\nhi\n",
    ],
    ids=["lost", "502", "404", "foreign", "malformed"],
)
def test_each_job_is_added_once_if_a_combined_request_fails(kind, observer, proxy, key, instead):
    proxy.change = lambda piece: instead if b"flotilla.combined" in piece else piece
    names = add_all(kind, proxy.url, key, VALUES[:8])
    assert [entry.key for entry in observer.list(key)] == sorted(names)
    assert count(proxy, b"POST /v1/combined") > 0


def test_a_cancelled_add_does_not_take_others_with_it(observer, proxy, key):
    async def main():
        async with flotilla.AsyncClient(proxy.url, timeout=PATIENCE) as client:
            adds = [asyncio.create_task(client.enqueue(key, str(at))) for at in range(6)]
            await asyncio.sleep(0)
            # The first goes alone, and the second would send the others.
            adds[1].cancel()
            adds[2].cancel()
            await asyncio.wait(adds)

    asyncio.run(main())
    assert [entry.text for entry in observer.list(key)] == ["0", "3", "4", "5"]


def test_calls_with_different_tokens_share_no_request(proxy, key):
    async def main():
        def token():
            return asyncio.current_task().get_name()

        async with flotilla.AsyncClient(proxy.url, token=token, timeout=PATIENCE) as client:
            # A call that meets no other goes alone, so each token has many.
            adds = (asyncio.create_task(client.enqueue(key, each), name=each) for each in "ab" * 16)
            await asyncio.gather(*adds)

    asyncio.run(main())
    pairs = {
        (re.search(rb"Bearer (.)", piece)[1], value)
        for piece in proxy.requests
        if piece.startswith(b"POST /v1/combined")
        for value in re.findall(rb"}\n(.)\n", piece)
    }
    assert pairs == {(b"a", b"a"), (b"b", b"b")}


def test_a_worker_shares_takes_and_finishes_and_holds_only_jobs_that_run(
    kind, observer, proxy, key
):
    observer.batch([flotilla.Put(f"{key}{at:02}", "x") for at in range(48)])
    seen = []
    taken = []

    def run(job, _stop):
        seen.append(job.name)
        if len(seen) % 8 == 1:
            taken.append(observer.queue(key).taken)

    work(kind, key, run, client={"endpoints": proxy.url}, concurrency=8, until_empty=True)
    assert sorted(seen) == [f"{key}{at:02}" for at in range(48)]
    assert max(taken) <= 8
    assert count(proxy, (b"POST", b"DELETE")) < 2 * 48 * 0.75
