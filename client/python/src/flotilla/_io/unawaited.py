"""Carries out the calls that end a job, even if the program has not awaited them."""

import asyncio
import functools
import inspect
import sys
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar, cast

F = TypeVar("F", bound=Callable[..., Coroutine[Any, Any, Any]])

_LOOK_SECONDS = 0.01


def noted(method: F) -> F:
    """Adds each call of a method to the list `_calls` of its object."""

    @functools.wraps(method)
    def call(self: Any, *args: object, **kwargs: object) -> Coroutine[Any, Any, Any]:
        coroutine = method(self, *args, **kwargs)
        self._calls.append(coroutine)
        return coroutine

    # Mocks must still see an `async def`.
    if sys.version_info >= (3, 12):
        inspect.markcoroutinefunction(call)
    else:
        vars(call)["_is_coroutine"] = vars(asyncio.coroutines)["_is_coroutine"]
    return cast(F, call)


async def catch_up(calls: list[Coroutine[Any, Any, Any]]) -> None:
    """Awaits the calls that nothing has begun, and waits for those that other tasks run."""
    while calls:
        call = calls.pop(0)
        if inspect.getcoroutinestate(call) == inspect.CORO_CREATED:
            await asyncio.sleep(0)  # A new task may be about to begin it.
        if inspect.getcoroutinestate(call) == inspect.CORO_CREATED:
            await call
        while inspect.getcoroutinestate(call) != inspect.CORO_CLOSED:  # noqa: ASYNC110
            await asyncio.sleep(_LOOK_SECONDS)
