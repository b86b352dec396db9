"""Connections, and the pool of those that are idle.

A socket never blocks and belongs to no event loop, and there is no mutex. A request takes its
connection out of the pool, and gives it back only after a complete answer. So whatever interrupts
a request, and whenever the process forks, the pool has only connections that are fit for use.
"""

import _socket
import contextlib
import os
import socket
import threading
import weakref
from collections import deque
from collections.abc import Iterator
from typing import Any, NoReturn

import h11

from .._core.calls import this_process
from .._core.runtime import monotonic
from .._core.values import Duration, seconds
from .settings import Settings
from .waits import Wait, pass_signal

_IDLE_MAX = 64
_IDLE_SECONDS = 5.0
#: Lets a change reach its own timeout before `close` gives it up.
_STALL_MARGIN_SECONDS = 1.0

#: A WeakSet runs Python code at each removal, where the exception of a signal would get lost.
_connections: set["weakref.ref[Connection]"] = set()


def _close_inherited() -> None:
    """Runs at once, because a daemon closes all descriptors and then uses their numbers again."""
    for reference in list(_connections):
        if connection := reference():
            with contextlib.suppress(OSError):
                connection.socket.close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_close_inherited)


class Connection:
    def __init__(self, opened: socket.socket):
        self.socket = opened
        self.http = h11.Connection(h11.CLIENT, max_incomplete_event_size=100 << 10)
        self.used = monotonic()
        self._process = this_process()
        _connections.add(weakref.ref(self, _connections.discard))

    @property
    def is_fit(self) -> bool:
        if self._process != this_process() or monotonic() - self.used > _IDLE_SECONDS:
            return False
        # An idle connection can be read only if the node has closed it.
        return not Wait(0, self.socket.fileno()).block()

    def shut_down(self, how: int) -> None:
        """Tells the node, although a child may have a copy of the socket. A child tells nothing."""
        if self._process == this_process():
            try:
                # The method of a TLS socket would also end the decryption. The plain sockets of
                # eventlet are wrappers, whose class lacks the method.
                kind = _socket.socket if isinstance(self.socket, _socket.socket) else socket.socket
                if hasattr(kind, "shutdown"):
                    kind.shutdown(self.socket, how)
                else:
                    self.socket.shutdown(how)
            except OSError as error:
                pass_signal(error)

    def close(self) -> None:
        if self._process == this_process():
            with self.socket:
                self.shut_down(socket.SHUT_RDWR)
        elif self.socket.fileno() >= 0:
            # The fork has skipped Python's hooks. The number may belong to another file by now.
            self.socket.detach()


class Change:
    """A call that changes something. `close` lets it end, unless it stalls for its whole timeout.

    Only the program can stall it: in the source of an upload, or by stopping its event loop.
    """

    def __init__(self, timeout: float):
        self.thread = threading.get_ident()
        self._process = this_process()
        self._timeout = timeout
        self.advance()

    def advance(self, pause: float = 0) -> None:
        self._end = monotonic() + pause + self._timeout + _STALL_MARGIN_SECONDS

    @property
    def is_going_on(self) -> bool:
        return monotonic() < self._end and self._process == this_process()


class Pool:
    """The idle connections of a client, for each node."""

    def __init__(self, settings: Settings):
        self.settings = settings
        self.is_closed = False
        #: The `Combiner` of the threads of each process.
        self.combiners: dict[object, Any] = {}
        #: The shared streams of the watches of each process.
        self.watch_streams: dict[object, Any] = {}
        self._changes: set[Change] = set()
        #: The changes that had begun at the first `close`.
        self._begun: set[Change] | None = None
        self._idle: dict[str, deque[Connection]] = {}
        self._streams: set[weakref.ref[Connection]] = set()

    def __reduce__(self) -> NoReturn:
        raise TypeError(
            "a client of Flotilla cannot be pickled, nor can its locks and watches: create the "
            "client in the other process, or at the top level of a module"
        )

    @property
    def is_closing(self) -> bool:
        """Whether `close` has been called, although it may not have taken effect."""
        return self._begun is not None

    @contextlib.contextmanager
    def change(self, timeout: Duration | None) -> Iterator[Change | None]:
        """Encloses a change. Yields None if the client was closed before it."""
        change = Change(seconds(self.settings.timeout if timeout is None else timeout))
        try:
            self._changes.add(change)
            yield None if self.is_closed else change
        finally:
            self._changes.discard(change)
            if self.is_closing and not self.is_closed:
                self.close()

    def has_changes(self, except_of_thread: int | None = None) -> bool:
        changes = self._changes.copy()
        return any(each.is_going_on and each.thread != except_of_thread for each in changes)

    def take(self, node: str) -> Connection | None:
        with contextlib.suppress(KeyError, IndexError):
            while not (connection := self._idle[node].pop()).is_fit:
                connection.close()
            return connection
        return None

    def give_back(self, node: str, connection: Connection) -> None:
        connection.http.start_next_cycle()
        connection.used = monotonic()
        idle = self._idle.setdefault(node, deque())
        idle.append(connection)
        self._trim(idle)

    def close_idle(self, since: float) -> None:
        """If a NAT has forgotten one connection, it has probably forgotten all that were idle."""
        for idle in list(self._idle.values()):
            with contextlib.suppress(IndexError):
                while idle[0].used <= since:
                    idle.popleft().close()

    def add_stream(self, connection: Connection) -> None:
        """`close` hangs up on a stream, even if nobody reads it. Its reader closes the socket."""
        self._streams.add(weakref.ref(connection, self._streams.discard))
        if self.is_closed:
            self.close()

    def close(self) -> None:
        """Takes effect after the changes that have begun, because they may make other calls.

        If such a change stalls in the program's own code, only another `close` takes effect.
        """
        changes = self._changes.copy()
        if self._begun is None:
            self._begun = changes
        if not self.is_closed and any(each.is_going_on for each in self._begun & changes):
            return
        self.is_closed = True
        for reference in list(self._streams):
            if connection := reference():
                connection.shut_down(socket.SHUT_RDWR)
        for idle in list(self._idle.values()):
            self._trim(idle)

    def _trim(self, idle: deque[Connection]) -> None:
        with contextlib.suppress(IndexError):
            while self.is_closed or len(idle) > _IDLE_MAX:
                idle.popleft().close()
