"""The asyncio client. Its methods are the plans of the core, with their arguments and docs."""

import asyncio
import functools
from collections.abc import AsyncIterable, AsyncIterator, Callable, Coroutine, Iterable
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager
from dataclasses import dataclass
from typing import Any, Concatenate, ParamSpec, Self, TypeVar, Unpack, cast

from ._core import claims, keys, large, several
from ._core import watch as watches
from ._core.calls import Cluster
from ._core.operations import Operation
from ._core.steps import Flow, Plan, Upload
from ._core.values import Entry, Event, Key
from ._io.asynchronous import AsyncDriver
from ._io.settings import Endpoints, Options, resolve
from ._io.source import Source

P = ParamSpec("P")
T = TypeVar("T")
L = TypeVar("L", bound="AsyncLock")
Body = AsyncIterable[bytes] | Iterable[bytes] | bytes


class AsyncLock(claims.Held):
    """A lock that a task renews. Pass it to writes as `fence`."""

    def __init__(self, client: "AsyncClient", claim: claims.Claim):
        super().__init__(claim)
        self._driver, self._cluster = client._driver, client._cluster
        #: Is set when the lock is lost. Stop the work then.
        self.lost = asyncio.Event()
        self._keeper = asyncio.create_task(self._keep())

    async def _keep(self) -> None:
        if await self._driver.run(claims.keep(self._cluster, self._claim)):
            self.lost.set()

    async def _complete(self) -> None:
        await self._driver.run(claims.release(self._cluster, self._claim, check=True))

    async def release(self) -> None:
        """Gives the lock or the job back before the end of its block."""
        try:
            await self._driver.run(claims.release(self._cluster, self._claim, check=False))
        finally:
            self._keeper.cancel()
            await asyncio.wait([self._keeper], timeout=1)


class AsyncJob(AsyncLock):
    """A job of a queue. Its claim is a lock with the name of its key."""

    @property
    def entry(self) -> Entry:
        return cast(Entry, self._claim.entry)

    async def finish(self, writes: Iterable[Operation] = ()) -> None:
        """Deletes the job and applies `writes` in one step, or raises `LockLostError`."""
        await self._driver.run(claims.finish(self._cluster, self._claim, writes))

    async def _complete(self) -> None:
        if not self._claim.is_over:
            await self.finish()


@dataclass(frozen=True)
class AsyncDownload:
    """The properties of a value, and its bytes in pieces. Iterate over it once."""

    entry: Entry
    _pieces: AsyncIterator[bytes]

    def __aiter__(self) -> AsyncIterator[bytes]:
        return self._pieces


def _call(
    plan: Callable[Concatenate[Cluster, P], Plan[T]],
) -> Callable[Concatenate["AsyncClient", P], Coroutine[Any, Any, T]]:
    async def method(self: "AsyncClient", /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await self._driver.run(plan(self._cluster, *args, **kwargs))

    return functools.wraps(plan)(method)


def _iterator(
    flow: Callable[Concatenate[Cluster, P], Flow[T]],
) -> Callable[Concatenate["AsyncClient", P], AsyncIterator[T]]:
    def method(self: "AsyncClient", /, *args: P.args, **kwargs: P.kwargs) -> AsyncIterator[T]:
        return self._driver.iterate(flow(self._cluster, *args, **kwargs))

    return functools.wraps(flow)(method)


def _upload(
    plan: Callable[Concatenate[Cluster, Key, Upload, P], Plan[T]],
) -> Callable[Concatenate["AsyncClient", Key, Body, P], Coroutine[Any, Any, T]]:
    async def method(
        self: "AsyncClient",
        key: Key,
        source: Body,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> T:
        return await self._driver.run(plan(self._cluster, key, Source(source), *args, **kwargs))

    return functools.wraps(plan)(method)


def _stream(
    flow: Callable[Concatenate[Cluster, P], Flow[object]], wrap: Callable[..., T]
) -> Callable[Concatenate["AsyncClient", P], AbstractAsyncContextManager[T]]:
    """The block begins with the first item. `wrap` gets that item, and the others."""

    async def method(self: "AsyncClient", /, *args: P.args, **kwargs: P.kwargs) -> AsyncIterator[T]:
        async with aclosing(self._driver.iterate(flow(self._cluster, *args, **kwargs))) as items:
            yield wrap(await anext(items), items)

    return functools.wraps(flow)(asynccontextmanager(method))


def _claim(
    plan: Callable[Concatenate[Cluster, P], Plan[claims.Claim]], kind: type[L]
) -> Callable[Concatenate["AsyncClient", P], AbstractAsyncContextManager[L]]:
    async def method(self: "AsyncClient", /, *args: P.args, **kwargs: P.kwargs) -> AsyncIterator[L]:
        held = kind(self, await self._driver.run(plan(self._cluster, *args, **kwargs)))
        try:
            yield held
            await held._complete()
        finally:
            await held.release()

    return functools.wraps(plan)(asynccontextmanager(method))


def _events(_start: None, events: AsyncIterator[Event]) -> AsyncIterator[Event]:
    return events


class AsyncClient:
    """A connection to a cluster. The tasks of one event loop may share it.

    What the arguments leave open comes from `FLOTILLA_ENDPOINTS`, `FLOTILLA_TOKEN` and the other
    variables of the command `flotilla`, or from its saved context.
    """

    def __init__(self, endpoints: Endpoints = None, **options: Unpack[Options]):
        settings = resolve(endpoints, options)
        self._cluster = Cluster(settings.urls, settings.timeout)
        self._driver = AsyncDriver(settings)

    async def close(self) -> None:
        """Closes all connections. Running watches raise, and locks are no longer renewed."""
        await self._driver.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    get = _call(keys.get)
    put = _call(keys.put)
    delete = _call(keys.delete)
    increment = _call(keys.increment)
    append = _call(keys.append)
    touch = _call(keys.touch)
    renew_group = _call(keys.renew_group)
    delete_group = _call(keys.delete_group)
    list = _iterator(keys.scan)
    delete_prefix = _call(keys.delete_prefix)
    batch = _call(several.batch)
    txn = _call(several.txn)
    update = _call(several.update)
    watch = _stream(watches.watch, _events)
    lock = _claim(claims.acquire, AsyncLock)
    holder = _call(claims.holder)
    enqueue = _call(claims.enqueue)
    take = _claim(claims.take, AsyncJob)
    upload = _upload(large.upload)
    download = _stream(large.download, AsyncDownload)
