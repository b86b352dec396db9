"""The waits that the drivers carry out for the code that they share."""

import _thread
import contextlib
import contextvars
import select
import socket
import sys
from collections.abc import AsyncIterator, Callable, Generator
from dataclasses import dataclass
from typing import Any, TypeAlias, TypeVar

from .._core.job_code import comes_from_signal

T = TypeVar("T")

#: No wait is longer. So `close` only sets a flag, which is safe in any thread and signal handler.
SLICE_SECONDS = 0.2
#: Interval at which a wait looks whether the calls of other threads or tasks have ended.
POLL_SECONDS = 0.01


class StoppedError(Exception):
    """The client was closed, or the program no longer wants the result."""


class Wakeup:
    """Lets one call wake another. The waiting one sets `listener`, and then checks `is_awake`."""

    def __init__(self) -> None:
        self.is_awake = False
        self.listener: Callable[[], object] = bool

    def wake(self) -> None:
        self.is_awake = True
        self.listener()


@dataclass(frozen=True)
class Wait:
    """Waits for a descriptor, for a wakeup, or only for `seconds`. It may end early."""

    seconds: float
    descriptor: int | None = None
    is_write: bool = False
    wakeup: Wakeup | None = None

    def block(self) -> bool:
        """Returns whether the descriptor is ready."""
        assert self.descriptor is not None
        if not hasattr(select, "poll"):  # Windows
            own = [self.descriptor]
            reads, writes = ([], own) if self.is_write else (own, [])
            return any(select.select(reads, writes, own, self.seconds))
        poll = select.poll()
        poll.register(self.descriptor, select.POLLOUT if self.is_write else select.POLLIN)
        return bool(poll.poll(self.seconds * 1000))


@dataclass(frozen=True)
class Pull:
    """Awaits the next piece. The result is None at the end, or the driver throws the error."""

    pieces: AsyncIterator[bytes]
    must_stop: Callable[[], bool]


Waiting: TypeAlias = Generator[Wait | Pull, Any, T]
#: Waits until a descriptor can be read. Raises if the call must end first.
Readable: TypeAlias = Callable[[int], Waiting[None]]


def in_thread(work: Callable[[], T], readable: Readable) -> Waiting[T]:
    """Does blocking work in a thread that nobody has to wait for, not even `asyncio.run`."""
    if sys.is_finalizing():
        return work()
    results: list[T] = []
    errors: list[BaseException] = []

    def run() -> None:
        try:
            results.append(work())
        except BaseException as error:
            errors.append(error)
        with far, contextlib.suppress(OSError):
            far.send(b".")

    near, far = socket.socketpair()
    with near:
        try:
            start_thread(run)
        except RuntimeError as error:  # Python 3.12 starts no thread in `atexit`.
            pass_signal(error)
            run()
        yield from readable(near.fileno())
    if errors:
        raise errors.pop()
    return results[0]


def start_thread(run: Callable[[], None]) -> None:
    """Starts a daemon in one step. An interruption can leave `Thread.start` with a locked mutex."""
    _thread.start_new_thread(contextvars.copy_context().run, (run,))


def pass_signal(error: BaseException) -> None:
    """Raises an exception again if it comes from a signal handler: it is no failure of the call."""
    if comes_from_signal(error):
        raise error
