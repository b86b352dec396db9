"""mypy checks this file: the types that a program sees. An ignore that is not needed fails."""

from collections.abc import Iterator
from typing import BinaryIO, assert_type

import flotilla


def blocking(client: flotilla.Client, file: BinaryIO) -> None:
    assert_type(client.get("a"), flotilla.Entry | None)
    assert_type(client.upload("a", file, ttl=5), flotilla.Written)
    with client.watch(prefix="a") as events, client.take("jobs/") as job:
        assert_type(events, Iterator[flotilla.Event])
        assert_type(client.increment(job.entry.key, fence=job), int)
    client.work("jobs/", lambda job: job.fail("no", delay=5), job_timeout=60, until_empty=True)
    assert_type(client.increment("a", 2, ttl=5, with_expiry=True), flotilla.Incremented)
    assert_type(client.touch("a", 5, timeout=1), bool)
    assert_type(client.touch("a", 5, record=True), flotilla.Entry | None)
    client.touch("a", 5, recrod=True)  # type: ignore[call-overload]
    client.put("a", 5)  # type: ignore[arg-type]
    client.put("a", "b", tll=5)  # type: ignore[call-arg]


async def with_asyncio(client: flotilla.AsyncClient) -> None:
    async with client.lock("a") as lock, client.download("a") as download:
        assert_type(await client.delete("a", fence=lock), bool)
        assert_type([piece async for piece in download], list[bytes])
    assert_type(await client.increment("a"), int)
    assert_type(await client.touch("a", 5, record=True), flotilla.Entry | None)
    assert_type([entry async for entry in client.list("a")], list[flotilla.Entry])
