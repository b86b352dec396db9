"""The asyncio client. Its methods are the plans of the core, with their arguments and docs."""

import asyncio
import functools
import inspect
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Coroutine, Iterable
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Concatenate, Generic, ParamSpec, Self, TypeVar, Unpack, cast

from ._core import claims, keys, large, multi_key, prefixes, queues, worker
from ._core import watch as watches
from ._core.calls import Cluster
from ._core.operations import Operation
from ._core.overloads import IncrementMethod, TouchMethod
from ._core.runtime import BlockReminder
from ._core.steps import Flow, Plan, Upload
from ._core.values import Duration, Entry, Event, Incremented, Key
from ._io.async_work import AsyncWork
from ._io.asynchronous import AsyncDriver, CancelShield, Items
from ._io.connections import Pool
from ._io.exchange import Exchange
from ._io.settings import Endpoints, Options, resolve
from ._io.source import Source
from ._io.unawaited import catch_up, recorded
from ._io.watch_streams import WatchExchange

P = ParamSpec("P")
T = TypeVar("T")
L = TypeVar("L", bound="AsyncLock")
Result = Coroutine[Any, Any, T]
Body = AsyncIterable[bytes] | Iterable[bytes] | bytes


class AsyncLock(claims.LockBase):
    """A lock that a task renews. Pass it to writes as `fence`."""

    def __init__(self, client: "AsyncClient", claim: claims.Claim):
        super().__init__(claim)
        self._driver = client._driver
        self._cluster = client._cluster
        self._lost = asyncio.Event()
        self._keeper = asyncio.create_task(self._keep())

    @property
    def lost(self) -> asyncio.Event:
        """Is set when the lock is lost. Stop the work then."""
        self._claim.is_watched = True
        return self._lost

    async def _keep(self) -> None:
        if await self._driver.run(claims.keep(self._cluster, self._claim)):
            self._lost.set()

    async def _complete(self) -> None:
        await self._release(check=True)

    async def release(self) -> None:
        """Gives the lock or the job back before the end of its block."""
        await self._release(check=False)

    async def _release(self, *, check: bool) -> None:
        self._claim.check_process()
        self._keeper.cancel()
        if not self._claim.is_over:
            plan = claims.release(self._cluster, self._claim, check=check)
            with CancelShield() as delay:
                await self._driver.run_change(plan, delay=delay)
        if not self._keeper.done():
            await asyncio.wait([self._keeper], timeout=1)


class AsyncJob(AsyncLock, claims.JobBase):
    """A job of a queue. Its claim is a lock with the name of its key."""

    def __init__(self, client: "AsyncClient", claim: claims.Claim):
        super().__init__(client, claim)
        self._calls: list[Coroutine[Any, Any, Any]] = []
        for name in ("release", "finish", "fail"):
            setattr(self, name, recorded(getattr(self, name), self._calls))

    async def release(self) -> None:
        """Gives the job back before the end of its block."""
        await super().release()

    async def finish(self, writes: Iterable[Operation] = ()) -> None:
        """Deletes the job and applies `writes` in one step, or raises `LockLostError`."""
        await self._driver.run_change(claims.finish(self._cluster, self._claim, writes))

    async def fail(
        self,
        error: BaseException | str,
        *,
        final: bool = False,
        delay: Duration | None = None,
        at: datetime | None = None,
    ) -> claims.JobState:
        """Reports a failure. The job returns after its backoff, or becomes a dead letter.

        `final` makes it a dead letter now. `delay` or `at` name the time of its next attempt.
        """
        plan = claims.fail(self._cluster, self._claim, error, final=final, delay=delay, at=at)
        return await self._driver.run_change(plan)

    async def _catch_up(self) -> None:
        await catch_up(self._calls)

    async def _complete(self) -> None:
        await self._catch_up()
        await self._driver.run_change(claims.complete(self._cluster, self._claim))


class _Block(claims.ClaimContext, Generic[L]):
    def __init__(
        self, client: "AsyncClient", plan: Callable[[], Plan[claims.Claim]], kind: type[L]
    ):
        super().__init__(plan)
        self._client = client
        self._kind = kind

    async def __aenter__(self) -> L:
        driver = self._client._driver
        cluster = self._client._cluster
        with CancelShield() as delay:
            claim = await driver.run(self._use(), delay)
            if delay.is_cancelled():
                await driver.run(claims.release(cluster, claim, check=False), delay)
        self._held = self._kind(self._client, claim)
        return self._held

    async def __aexit__(self, failure: object, error: object, *_: object) -> None:
        try:
            if failure is None:
                await self._held._complete()
            else:
                plan = claims.fail_block(self._client._cluster, self._held._claim, error)
                await self._client._driver.run_change(plan)
        finally:
            if not self._held._claim.is_inherited:
                await self._held.release()

    def __call__(self, function: Callable[P, Awaitable[T]]) -> Callable[P, Coroutine[Any, Any, T]]:
        """Holds the lock during each call of an `async def`."""
        self._reminder.dismiss()
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            raise TypeError("a lock cannot decorate a generator: use `async with` in its body")

        @functools.wraps(function)
        async def locked(*args: P.args, **kwargs: P.kwargs) -> T:
            async with _Block(self._client, self._plan, self._kind):
                return await function(*args, **kwargs)

        return locked


class _Pieces(AsyncIterator[bytes]):
    def __init__(self, items: Items[bytes], size: int):
        self._items = items
        self._missing = size
        self.aclose = items.aclose

    async def __anext__(self) -> bytes:
        try:
            piece = await anext(self._items)
        except StopAsyncIteration:
            large.check_whole(self._missing)
            raise
        self._missing -= len(piece)
        return piece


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


def _change(
    plan: Callable[Concatenate[Cluster, P], Plan[T]],
) -> Callable[Concatenate["AsyncClient", P], Coroutine[Any, Any, T]]:
    async def method(self: "AsyncClient", /, *args: P.args, **kwargs: P.kwargs) -> T:
        steps = plan(self._cluster, *args, **kwargs)
        return await self._driver.run_change(steps, cast(Any, kwargs.get("timeout")))

    return functools.wraps(plan)(method)


def _iterator(
    flow: Callable[Concatenate[Cluster, P], Flow[T]],
) -> Callable[Concatenate["AsyncClient", P], AsyncIterator[T]]:
    def method(self: "AsyncClient", /, *args: P.args, **kwargs: P.kwargs) -> AsyncIterator[T]:
        return Items(self._driver, flow(self._cluster, *args, **kwargs))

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
        with Source(source, may_block=False) as body:
            steps = plan(self._cluster, key, body, *args, **kwargs)
            return await self._driver.run_change(steps, cast(Any, kwargs.get("timeout")))

    return functools.wraps(plan)(method)


def _stream(
    flow: Callable[Concatenate[Cluster, P], Flow[object]],
    wrap: Callable[..., T],
    kind: type[Exchange] = Exchange,
) -> Callable[Concatenate["AsyncClient", P], AbstractAsyncContextManager[T]]:
    """The block begins with the first item. `wrap` gets that item, and the others."""

    def method(
        self: "AsyncClient", /, *args: P.args, **kwargs: P.kwargs
    ) -> AbstractAsyncContextManager[T]:
        reminder = BlockReminder(f"{flow.__name__}()")

        @asynccontextmanager
        async def block() -> AsyncIterator[T]:
            reminder.dismiss()
            steps = flow(self._cluster, *args, **kwargs)
            async with aclosing(Items(self._driver, steps, kind)) as items:
                yield wrap(await anext(items), items)

        return block()

    return functools.wraps(flow)(method)


def _claim(
    plan: Callable[Concatenate[Cluster, P], Plan[claims.Claim]], kind: type[L]
) -> Callable[Concatenate["AsyncClient", P], AbstractAsyncContextManager[L]]:
    def method(self: "AsyncClient", /, *args: P.args, **kwargs: P.kwargs) -> _Block[L]:
        return _Block(self, lambda: plan(self._cluster, *args, **kwargs), kind)

    return functools.wraps(plan)(method)


def _events(_start: None, events: AsyncIterator[Event]) -> AsyncIterator[Event]:
    return events


def _download(entry: Entry, items: Items[bytes]) -> AsyncDownload:
    return AsyncDownload(entry, _Pieces(items, cast(int, entry.size)))


class AsyncClient:
    """A connection to a cluster. Tasks and event loops may share it, also after a fork.

    What the arguments leave open comes from `FLOTILLA_ENDPOINTS`, `FLOTILLA_TOKEN` and the other
    variables of the command `flotilla`, or from its saved context.
    """

    def __init__(self, endpoints: Endpoints = None, **options: Unpack[Options]):
        settings = resolve(endpoints, options)
        self._cluster = Cluster(settings.urls, settings.timeout, settings.has_fixed_token)
        self._driver = AsyncDriver(Pool(settings))

    async def close(self) -> None:
        """Lets each change that has begun end. Other calls raise, and no lock is renewed."""
        self._cluster.is_closed = True
        await self._driver.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def work(
        self,
        prefix: Key,
        function: Callable[[AsyncJob], object],
        *,
        ttl: Duration = 10,
        attempts: int | None = None,
        backoff: Duration | None = None,
        failed: str | None = None,
        concurrency: int | None = None,
        stop: asyncio.Event | None = None,
        job_timeout: Duration | None = None,
        until_empty: bool = False,
    ) -> None:
        """Awaits `function` for each job, until `stop` is set and the current jobs have ended.

        With `attempts` or `backoff`, an exception is logged and reported, and the worker goes on.
        Otherwise it ends the worker. A cancellation gives the current jobs back. A job fails and
        is cancelled after `job_timeout`. `until_empty` returns when no job is left.
        """
        policy = claims.Policy(attempts, backoff, failed)
        options = worker.Options(ttl, policy, concurrency, job_timeout, until_empty, stop)
        rules = worker.Worker(self._cluster, prefix, options)
        await AsyncWork(self._driver, rules, function, functools.partial(AsyncJob, self)).run(stop)

    get = _call(keys.get)
    put = _change(keys.put)
    delete = _change(keys.delete)
    increment = cast(IncrementMethod[Result[int], Result[Incremented]], _change(keys.increment))
    append = _change(keys.append)
    touch = cast(TouchMethod[Result[bool], Result[Entry | None]], _change(keys.touch))
    renew_group = _change(keys.renew_group)
    delete_group = _change(keys.delete_group)
    list = _iterator(keys.scan)
    count = _call(keys.count)
    sizes = _call(keys.sizes)
    delete_prefix = _change(prefixes.delete_prefix)
    batch = _change(multi_key.batch)
    txn = _change(multi_key.txn)
    update = _change(multi_key.update)
    watch = _stream(watches.watch, _events, WatchExchange)
    lock = _claim(claims.acquire, AsyncLock)
    holder = _call(claims.holder)
    enqueue = _change(claims.enqueue)
    take = _claim(claims.take, AsyncJob)
    queue = _call(queues.queue)
    jobs = _iterator(queues.jobs)
    requeue = _change(queues.requeue)
    upload = _upload(large.upload)
    download = _stream(large.download, _download)
