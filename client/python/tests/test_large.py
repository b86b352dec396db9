"""Uploads and downloads."""

import asyncio
import hashlib
import io
import itertools
import json
import os
import random
import threading
import time

import pytest
from support import PATIENCE

import flotilla

DATA = random.Random(1).randbytes(1_300_000)


def read(client, what):
    with client.download(what) as download:
        return b"".join(download)


def test_files_and_iterables_of_any_size_come_back(client, key):
    file = io.BytesIO(DATA)
    file.seek(5)
    sources = [(b"", b""), (iter([b"a", b"", b"b"]), b"ab"), (file, DATA[5:])]
    for source, expected in sources:
        client.upload(key, source)
        assert read(client, key) == client.get(key).value == expected
    [entry] = client.list(key)
    assert (entry.size, entry.sha256) == (len(DATA) - 5, hashlib.sha256(DATA[5:]).hexdigest())
    with pytest.raises(flotilla.ConditionFailedError):
        client.upload(key, DATA, if_revision=0)
    client.put(key, "newer")
    with pytest.raises(flotilla.NotDoneError, match="replaced"):
        read(client, entry)
    with pytest.raises(flotilla.NotFoundError):
        read(client, key + "missing")


def test_a_large_value_passes_through_tls(connect, key):
    client = connect(**json.loads(os.environ["TEST_SECURE"]), timeout=PATIENCE)
    client.upload(key, DATA * 3)
    assert read(client, key) == DATA * 3


def test_an_asynchronous_iterable_is_stored(key):
    async def pieces():
        yield b"a"
        yield b"b"

    async def store():
        async with flotilla.AsyncClient() as client:
            await client.upload(key, pieces())
            return await client.get(key)

    assert asyncio.run(store()).value == b"ab"


def test_a_failing_source_stores_nothing(client, key):
    def pieces():
        yield b"a"
        raise OSError("broken disk")

    with pytest.raises(flotilla.NotDoneError, match="broken disk") as raised:
        client.upload(key, pieces())
    assert isinstance(raised.value.__cause__, OSError)
    assert client.get(key) is None


def test_after_a_lost_answer_only_a_file_is_sent_again(connect, proxy, key):
    client = connect(proxy.url, timeout=30)
    proxy.lose(1)
    assert client.upload(key, io.BytesIO(DATA), if_revision=0).created
    proxy.lose(1)
    with pytest.raises(flotilla.OutcomeUnknownError):
        client.upload(key, iter([b"once"]))
    assert client.get(key).value == b"once"


def test_a_download_continues_at_its_byte_and_checks_the_digest(connect, client, proxy, key):
    client.upload(key, DATA)
    numbers = itertools.count()
    proxy.change = lambda piece: None if next(numbers) == 5 else piece
    assert read(connect(proxy.url), key) == DATA
    assert b"range: bytes=" in b"".join(proxy.requests)
    numbers = itertools.count()
    proxy.change = lambda piece: bytes(len(piece)) if next(numbers) == 5 else piece
    with pytest.raises(flotilla.NotDoneError, match="SHA-256"):
        read(connect(proxy.url), key)


def test_get_refuses_a_value_above_its_limit(client, key, monkeypatch):
    client.put(key, bytes(2000))
    monkeypatch.setattr("flotilla._io.http.ANSWER_BYTES_MAX", 1999)
    with pytest.raises(flotilla.NotDoneError, match="use download"):
        client.get(key)


def pieces_of(data):
    for at in range(0, len(data), 100_000):
        yield data[at : at + 100_000]


class Continuing:
    """Looks as if it began anew with each iteration."""

    def __init__(self, data):
        self._pieces = pieces_of(data)

    def __iter__(self):
        for piece in self._pieces:  # noqa: UP028 (`yield from` would close them)
            yield piece


def test_a_file_is_whole_when_its_upload_is_repeated(connect, client, refusing, key):
    file = io.BytesIO(DATA)
    file.seek(5)
    with pytest.raises(flotilla.NotDoneError):
        connect(refusing).upload(key, file, timeout=0.05)
    with pytest.raises(flotilla.ConditionFailedError):
        client.upload(key, file, if_revision=7)
    client.upload(key, file)
    with pytest.raises(ValueError, match="at its end"):
        client.upload(key, file)
    assert client.get(key).value == DATA[5:]
    client.upload(key, io.BytesIO())
    assert client.get(key).value == b""


@pytest.mark.parametrize("make", [pieces_of, lambda data: iter([data[:9], data[9:]]), Continuing])
def test_a_source_that_was_read_is_refused(client, key, make):
    failed = make(DATA[:200_000])
    stored = make(DATA[:200_000])
    with pytest.raises(flotilla.ConditionFailedError):
        client.upload(key, failed, if_revision=7)
    client.upload(key, stored)
    for source in failed, stored, failed, stored:
        with pytest.raises((ValueError, flotilla.NotDoneError), match="again"):
            client.upload(key, source)
    assert client.get(key).value == DATA[:200_000]


def test_a_source_that_is_unread_or_begins_anew_can_be_repeated(connect, client, refusing, key):
    unread = pieces_of(b"ab")
    again = [b"a", b"b"]
    with pytest.raises(flotilla.NotDoneError):
        connect(refusing).upload(key, unread, timeout=0.05)
    for source, expected in (unread, b"ab"), (again, b"ab"), (again, b"ab"), (pieces_of(b""), b""):
        client.upload(key, source, allow_empty=True)
        assert client.get(key).value == expected


def test_a_new_source_around_a_used_one_is_refused(client, key):
    used = pieces_of(b"ab")
    client.upload(key, used)
    with pytest.raises(flotilla.NotDoneError, match="no bytes"):
        client.upload(key, map(bytes, used))
    assert client.get(key).value == b"ab"


class Measured(Continuing):
    """Looks like a collection, as a progress bar does."""

    def __len__(self):
        return 2

    def __contains__(self, piece):
        return False


@pytest.mark.parametrize("kind", [Continuing, Measured])
def test_a_wrapper_with_equal_pieces_is_refused_after_a_failure(client, key, kind):
    def pieces():
        yield b"a"
        yield "no bytes"
        yield b"a"

    source = kind(b"")
    source._pieces = pieces()
    with pytest.raises(flotilla.NotDoneError):
        client.upload(key, source)
    with pytest.raises(ValueError, match="again"):
        client.upload(key, source)
    assert client.get(key) is None


def test_a_download_that_is_read_after_its_block_raises(client, key):
    client.upload(key, DATA)
    for count in 0, 1:
        with client.download(key) as download:
            list(itertools.islice(download, count))
        with pytest.raises(flotilla.NotDoneError, match="bytes early"):
            list(download)


@pytest.mark.skipif(not os.path.exists("/proc/version"), reason="needs /proc")
@pytest.mark.parametrize("path", ["/proc/version", "/proc/self/cmdline"])
def test_a_file_without_a_size_is_stored_whole(client, key, path):
    with open(path, "rb") as file, open(path, "rb") as same:
        with pytest.raises(flotilla.ConditionFailedError):
            client.upload(key, file, if_revision=7)
        client.upload(key, file)
        assert client.get(key).value == same.read()


def test_a_pause_of_a_pipe_does_not_count_and_ends_with_the_client(connect, client, silent, key):
    ends = os.pipe()
    waiting = connect(silent)
    pool = getattr(waiting, "_driver", None)
    with open(ends[0], "rb") as pipe, open(ends[1], "wb", 0) as writer:
        writer.write(b"a")
        threading.Timer(1, (pool.pool if pool else waiting._pool).close).start()
        with pytest.raises(flotilla.NotDoneError, match="client is closed"):
            waiting.upload(key, pipe, timeout=0.2)
        with pytest.raises(ValueError, match="again"):
            client.upload(key, pipe)


@pytest.mark.parametrize("is_closed", [False, True])
def test_a_pause_of_an_asynchronous_source_lasts_until_it_is_stopped(silent, key, is_closed):
    async def pieces():
        yield b"a"
        await asyncio.sleep(PATIENCE)

    async def main():
        async with flotilla.AsyncClient(silent) as client:
            upload = asyncio.create_task(client.upload(key, pieces(), timeout=0.2))
            await asyncio.wait([upload], timeout=0.6)
            assert not upload.done()
            if is_closed:
                await client.close()
            else:
                upload.cancel()
            with pytest.raises(flotilla.NotDoneError if is_closed else asyncio.CancelledError):
                await asyncio.wait_for(upload, PATIENCE / 2)

    asyncio.run(main())


def test_a_pipe_is_stored_with_what_its_buffer_holds(client, key):
    ends = os.pipe()
    with open(ends[0], "rb") as pipe:
        with open(ends[1], "wb") as writer:
            writer.write(b"head\nrest")
        pipe.readline()
        client.upload(key, pipe)
    assert client.get(key).value == b"rest"


def test_a_cancelled_upload_does_not_wait_for_a_blocking_read(key):
    reading = threading.Event()
    freed = threading.Event()

    def pieces():
        reading.set()
        freed.wait(PATIENCE)
        yield b"a"

    async def main():
        async with flotilla.AsyncClient() as client:
            upload = asyncio.create_task(client.upload(key, pieces()))
            await asyncio.to_thread(reading.wait, PATIENCE)
            upload.cancel()

    began = time.monotonic()
    asyncio.run(main())
    freed.set()
    assert time.monotonic() - began < PATIENCE
