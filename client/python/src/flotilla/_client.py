"""The blocking client. Its methods are the plans of the core, with their arguments and docs."""

import functools
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from dataclasses import dataclass
from typing import Concatenate, ParamSpec, Self, TypeVar, Unpack, cast

from ._core import claims, keys, large, several
from ._core import watch as watches
from ._core.calls import Cluster
from ._core.operations import Operation
from ._core.steps import Flow, Plan, Upload
from ._core.values import Entry, Event, Key
from ._io.blocking import Driver
from ._io.settings import Endpoints, Options, resolve
from ._io.source import Source

P = ParamSpec("P")
T = TypeVar("T")
L = TypeVar("L", bound="Lock")


class Lock(claims.Held):
    """A lock that a thread renews. Pass it to writes as `fence`."""

    def __init__(self, client: "Client", claim: claims.Claim):
        super().__init__(claim)
        self._driver, self._cluster = client._driver, client._cluster
        #: Is set when the lock is lost. Stop the work then.
        self.lost = threading.Event()
        self._ended = threading.Event()
        threading.Thread(target=self._keep, daemon=True).start()

    def _keep(self) -> None:
        if self._driver.run(claims.keep(self._cluster, self._claim), self._ended):
            self.lost.set()

    def _complete(self) -> None:
        self._driver.run(claims.release(self._cluster, self._claim, check=True))

    def release(self) -> None:
        """Gives the lock or the job back before the end of its block."""
        try:
            self._driver.run(claims.release(self._cluster, self._claim, check=False))
        finally:
            self._ended.set()


class Job(Lock):
    """A job of a queue. Its claim is a lock with the name of its key."""

    @property
    def entry(self) -> Entry:
        return cast(Entry, self._claim.entry)

    def finish(self, writes: Iterable[Operation] = ()) -> None:
        """Deletes the job and applies `writes` in one step, or raises `LockLostError`."""
        self._driver.run(claims.finish(self._cluster, self._claim, writes))

    def _complete(self) -> None:
        if not self._claim.is_over:
            self.finish()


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
        return self._driver.run(plan(self._cluster, *args, **kwargs))

    return functools.wraps(plan)(method)


def _iterator(
    flow: Callable[Concatenate[Cluster, P], Flow[T]],
) -> Callable[Concatenate["Client", P], Iterator[T]]:
    def method(self: "Client", /, *args: P.args, **kwargs: P.kwargs) -> Iterator[T]:
        return self._driver.iterate(flow(self._cluster, *args, **kwargs))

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
        return self._driver.run(plan(self._cluster, key, Source(source), *args, **kwargs))

    return functools.wraps(plan)(method)


def _stream(
    flow: Callable[Concatenate[Cluster, P], Flow[object]], wrap: Callable[..., T]
) -> Callable[Concatenate["Client", P], AbstractContextManager[T]]:
    """The block begins with the first item. `wrap` gets that item, and the others."""

    def method(self: "Client", /, *args: P.args, **kwargs: P.kwargs) -> Iterator[T]:
        with closing(self._driver.iterate(flow(self._cluster, *args, **kwargs))) as items:
            yield wrap(next(items), items)

    return functools.wraps(flow)(contextmanager(method))


def _claim(
    plan: Callable[Concatenate[Cluster, P], Plan[claims.Claim]], kind: type[L]
) -> Callable[Concatenate["Client", P], AbstractContextManager[L]]:
    def method(self: "Client", /, *args: P.args, **kwargs: P.kwargs) -> Iterator[L]:
        held = kind(self, self._driver.run(plan(self._cluster, *args, **kwargs)))
        try:
            yield held
            held._complete()
        finally:
            held.release()

    return functools.wraps(plan)(contextmanager(method))


def _events(_start: None, events: Iterator[Event]) -> Iterator[Event]:
    return events


class Client:
    """A connection to a cluster. Threads may share it.

    What the arguments leave open comes from `FLOTILLA_ENDPOINTS`, `FLOTILLA_TOKEN` and the other
    variables of the command `flotilla`, or from its saved context.
    """

    def __init__(self, endpoints: Endpoints = None, **options: Unpack[Options]):
        settings = resolve(endpoints, options)
        self._cluster = Cluster(settings.urls, settings.timeout)
        self._driver = Driver(settings)

    def close(self) -> None:
        """Closes all connections. Running watches raise, and locks are no longer renewed."""
        self._driver.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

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
    lock = _claim(claims.acquire, Lock)
    holder = _call(claims.holder)
    enqueue = _call(claims.enqueue)
    take = _claim(claims.take, Job)
    upload = _upload(large.upload)
    download = _stream(large.download, Download)
