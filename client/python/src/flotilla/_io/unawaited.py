"""Carries out the calls that end a job, even if the program has not awaited them."""

import asyncio
import functools
import inspect
from collections.abc import Callable, Coroutine
from typing import Any

from .waits import POLL_SECONDS

Call = Coroutine[Any, Any, Any]


class _RecordingMethod(functools.partial[Call]):
    """A method that records its calls. `inspect` sees through a partial, to the `async def`."""

    calls: list[Call]

    def __call__(self, /, *args: object, **kwargs: object) -> Call:
        call = super().__call__(*args, **kwargs)
        self.calls.append(call)
        return call


def recorded(method: Callable[..., Call], calls: list[Call]) -> Callable[..., Call]:
    """Returns a method that adds each of its calls to a list."""
    recording = _RecordingMethod(method)
    recording.calls = calls
    return recording


async def catch_up(calls: list[Call]) -> None:
    """Awaits the calls that nothing has begun, and waits for those that other tasks run."""
    while calls:
        call = calls.pop(0)
        if inspect.getcoroutinestate(call) == inspect.CORO_CREATED:
            await asyncio.sleep(0)  # A new task may be about to begin it.
        if inspect.getcoroutinestate(call) == inspect.CORO_CREATED:
            await call
        while inspect.getcoroutinestate(call) != inspect.CORO_CLOSED:  # noqa: ASYNC110
            await asyncio.sleep(POLL_SECONDS)
