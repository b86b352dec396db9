"""The blocking client. Its methods are the plans of the core, with their arguments and docs."""

import functools
import inspect
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import (
    AbstractContextManager,
    AsyncContextDecorator,
    ContextDecorator,
    closing,
    contextmanager,
)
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
from ._io.blocking import ClaimThread, Items, close_pool, run, run_change
from ._io.blocking_work import Work
from ._io.connections import Pool
from ._io.exchange import Exchange
from ._io.settings import Endpoints, Options, resolve
from ._io.source import Source
from ._io.watch_streams import WatchExchange

P = ParamSpec("P")
T = TypeVar("T")
L = TypeVar("L", bound="Lock")


class Lock(claims.LockBase):
    """A lock that a thread renews. Pass it to writes as `fence`."""

    def __init__(self, keeper: ClaimThread, claim: claims.Claim):
        super().__init__(claim)
        self._pool = keeper.pool
        self._cluster = keeper.cluster
        self._keeper = keeper

    @property
    def lost(self) -> threading.Event:
        """Is set when the lock is lost. Stop the work then."""
        self._claim.is_watched = True
        return self._keeper.lost

    def _complete(self) -> None:
        run_change(self._pool, claims.release(self._cluster, self._claim, check=True))

    def release(self) -> None:
        """Gives the lock or the job back before the end of its block."""
        try:
            run_change(self._pool, claims.release(self._cluster, self._claim, check=False))
        finally:
            self._keeper.end()


class Job(Lock, claims.JobBase):
    """A job of a queue. Its claim is a lock with the name of its key."""

    def finish(self, writes: Iterable[Operation] = ()) -> None:
        """Deletes the job and applies `writes` in one step, or raises `LockLostError`."""
        run_change(self._pool, claims.finish(self._cluster, self._claim, writes))

    def fail(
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
        return run_change(self._pool, plan)

    def _complete(self) -> None:
        run_change(self._pool, claims.complete(self._cluster, self._claim))


class _Block(claims.ClaimContext, Generic[L]):
    def __init__(self, client: "Client", plan: Callable[[], Plan[claims.Claim]], kind: type[L]):
        super().__init__(plan)
        self._client = client
        self._kind = kind

    def __enter__(self) -> L:
        plan = self._use()
        keeper = self._keeper = ClaimThread(self._client._pool, self._client._cluster, self)
        try:
            self._held = self._kind(keeper, keeper.obtain(plan))
            return self._held
        except BaseException:
            keeper.end()
            raise

    def __exit__(self, failure: object, error: object, *_: object) -> None:
        try:
            if failure is None:
                self._held._complete()
            elif not self._held._claim.is_inherited:
                client = self._client
                plan = claims.fail_block(client._cluster, self._held._claim, error)
                run_change(client._pool, plan)
                self._held.release()
            self._keeper.end()
        except BaseException:
            self._keeper.end()
            raise

    def __call__(self, function: Callable[P, T]) -> Callable[P, T]:
        """Holds the lock during each call of a function."""
        self._reminder.dismiss()
        mistake = (
            "the lock would be released before the body of a generator or an `async def` runs: "
            "use a `with` block in the body, or AsyncClient for an `async def`"
        )
        tests = inspect.iscoroutinefunction, inspect.isgeneratorfunction, inspect.isasyncgenfunction
        if any(test(function) for test in tests):
            raise TypeError(mistake)

        @functools.wraps(function)
        def locked(*args: P.args, **kwargs: P.kwargs) -> T:
            with _Block(self._client, self._plan, self._kind):
                result = function(*args, **kwargs)
                if inspect.iscoroutine(result):  # Another decorator has hidden the `async def`.
                    result.close()
                    raise TypeError(mistake)
                if _is_deferred(result):
                    raise TypeError(mistake)
                return result

        return locked


def _is_deferred(result: object) -> bool:
    """Recognizes the result of a generator behind `contextmanager` or another decorator."""
    if isinstance(result, ContextDecorator | AsyncContextDecorator):
        result = getattr(result, "gen", None)
    if inspect.isgenerator(result):
        return result.gi_code.co_name != "<genexpr>" and not result.gi_suspended
    return inspect.isasyncgen(result)


class _Pieces(Iterator[bytes]):
    def __init__(self, items: Items[bytes], size: int):
        self._items = items
        self._missing = size
        self.close = items.close

    def __next__(self) -> bytes:
        if (piece := next(self._items, None)) is None:
            large.check_whole(self._missing)
            raise StopIteration
        self._missing -= len(piece)
        return piece


@dataclass(frozen=True)
class Download:
    """The properties of a value, and its bytes in pieces. Iterate over it once."""

    entry: Entry
    _pieces: Iterator[bytes]

    def __iter__(self) -> Iterator[bytes]:
        return self._pieces


def _call(
    plan: Callable[Concatenate[Cluster, P], Plan[T]],
) -> Callable[Concatenate["Client", P], T]:
    def method(self: "Client", /, *args: P.args, **kwargs: P.kwargs) -> T:
        return run(self._pool, plan(self._cluster, *args, **kwargs))

    return functools.wraps(plan)(method)


def _change(
    plan: Callable[Concatenate[Cluster, P], Plan[T]],
) -> Callable[Concatenate["Client", P], T]:
    def method(self: "Client", /, *args: P.args, **kwargs: P.kwargs) -> T:
        steps = plan(self._cluster, *args, **kwargs)
        return run_change(self._pool, steps, cast(Any, kwargs.get("timeout")))

    return functools.wraps(plan)(method)


def _iterator(
    flow: Callable[Concatenate[Cluster, P], Flow[T]],
) -> Callable[Concatenate["Client", P], Iterator[T]]:
    def method(self: "Client", /, *args: P.args, **kwargs: P.kwargs) -> Iterator[T]:
        return Items(self._pool, flow(self._cluster, *args, **kwargs))

    return functools.wraps(flow)(method)


def _upload(
    plan: Callable[Concatenate[Cluster, Key, Upload, P], Plan[T]],
) -> Callable[Concatenate["Client", Key, Iterable[bytes] | bytes, P], T]:
    def method(
        self: "Client",
        key: Key,
        source: Iterable[bytes] | bytes,
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> T:
        with Source(source) as body:
            steps = plan(self._cluster, key, body, *args, **kwargs)
            return run_change(self._pool, steps, cast(Any, kwargs.get("timeout")))

    return functools.wraps(plan)(method)


def _stream(
    flow: Callable[Concatenate[Cluster, P], Flow[object]],
    wrap: Callable[..., T],
    kind: type[Exchange] = Exchange,
) -> Callable[Concatenate["Client", P], AbstractContextManager[T]]:
    """The block begins with the first item. `wrap` gets that item, and the others."""

    def method(self: "Client", /, *args: P.args, **kwargs: P.kwargs) -> AbstractContextManager[T]:
        reminder = BlockReminder(f"{flow.__name__}()")

        @contextmanager
        def block() -> Iterator[T]:
            reminder.dismiss()
            steps = flow(self._cluster, *args, **kwargs)
            with closing(Items(self._pool, steps, kind)) as items:
                yield wrap(next(items), items)

        return block()

    return functools.wraps(flow)(method)


def _claim(
    plan: Callable[Concatenate[Cluster, P], Plan[claims.Claim]], kind: type[L]
) -> Callable[Concatenate["Client", P], AbstractContextManager[L]]:
    def method(self: "Client", /, *args: P.args, **kwargs: P.kwargs) -> _Block[L]:
        return _Block(self, lambda: plan(self._cluster, *args, **kwargs), kind)

    return functools.wraps(plan)(method)


def _events(_start: None, events: Iterator[Event]) -> Iterator[Event]:
    return events


def _download(entry: Entry, items: Items[bytes]) -> Download:
    return Download(entry, _Pieces(items, cast(int, entry.size)))


class Client:
    """A connection to a cluster. Threads may share it, and it stays usable after a fork.

    What the arguments leave open comes from `FLOTILLA_ENDPOINTS`, `FLOTILLA_TOKEN` and the other
    variables of the command `flotilla`, or from its saved context.
    """

    def __init__(self, endpoints: Endpoints = None, **options: Unpack[Options]):
        settings = resolve(endpoints, options)
        self._cluster = Cluster(settings.urls, settings.timeout, settings.has_fixed_token)
        self._pool = Pool(settings)

    def close(self) -> None:
        """Lets each change that has begun end. Other calls raise, and no lock is renewed."""
        self._cluster.is_closed = True
        close_pool(self._pool)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def work(
        self,
        prefix: Key,
        function: Callable[[Job], object],
        *,
        ttl: Duration = 10,
        attempts: int | None = None,
        backoff: Duration | None = None,
        failed: str | None = None,
        concurrency: int | None = None,
        stop: threading.Event | None = None,
        job_timeout: Duration | None = None,
        until_empty: bool = False,
    ) -> None:
        """Calls `function` for each job, until `stop` is set and the current jobs have ended.

        With `attempts` or `backoff`, an exception is logged and reported, and the worker goes on.
        Otherwise it ends the worker. A `concurrency` above 1 uses threads, and so does a
        `job_timeout`, after which a job has failed. `until_empty` returns when no job is left.
        """
        policy = claims.Policy(attempts, backoff, failed)
        options = worker.Options(ttl, policy, concurrency, job_timeout, until_empty, stop)
        rules = worker.Worker(self._cluster, prefix, options)
        Work(self._pool, self._cluster, rules, function, Job).run()

    get = _call(keys.get)
    put = _change(keys.put)
    delete = _change(keys.delete)
    increment = cast(IncrementMethod[int, Incremented], _change(keys.increment))
    append = _change(keys.append)
    touch = cast(TouchMethod[bool, Entry | None], _change(keys.touch))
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
    lock = _claim(claims.acquire, Lock)
    holder = _call(claims.holder)
    enqueue = _change(claims.enqueue)
    take = _claim(claims.take, Job)
    queue = _call(queues.queue)
    jobs = _iterator(queues.jobs)
    requeue = _change(queues.requeue)
    upload = _upload(large.upload)
    download = _stream(large.download, _download)
