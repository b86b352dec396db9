"""Uploads and downloads."""

import asyncio
import hashlib
import io
import itertools
import random

import pytest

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
