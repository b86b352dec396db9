"""What a worker can tell about the function of a job from the outside."""

import contextvars
import functools
import inspect
import signal
import sys
import traceback
from collections.abc import Awaitable, Callable
from contextlib import AsyncContextDecorator, ContextDecorator
from itertools import pairwise
from typing import Any

_GENERATOR = "the function of a job must not be a generator, because its body would never run"
_COROUTINE = "an `async def` needs the method `work` of AsyncClient"

#: The function that runs in this context calls it when it finds `stop` set.
on_stop_seen = contextvars.ContextVar[Callable[[], None]]("on_stop_seen", default=lambda: None)


def check_function(function: object, *, can_await: bool) -> None:
    """Refuses a function whose call does not run its body."""
    if not callable(function):
        raise TypeError(f"work needs a function, not {function!r}")
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError(_GENERATOR)
    if inspect.iscoroutinefunction(function) and not can_await:
        raise TypeError(_COROUTINE)


def mistake_in(result: object) -> TypeError | None:
    """Recognizes a result that is the work itself. A decorator or a lambda can hide its kind."""
    if isinstance(result, ContextDecorator | AsyncContextDecorator):
        result = getattr(result, "gen", None)
    if inspect.iscoroutine(result):
        result.close()
        return TypeError(_COROUTINE)
    if inspect.isgenerator(result) or inspect.isasyncgen(result):
        return TypeError(_GENERATOR)
    return None


def observe(stop: Any) -> bool:
    """Lets an event tell `on_stop_seen` when it is found set. Returns whether the event can.

    A function that returns after that may have left its work undone. Nothing else shows it,
    because the function gets the event from the program, and not from the worker.
    """
    try:
        for name in "is_set", "wait":
            method = getattr(stop, name, None)
            if method is not None and getattr(method, "func", None) not in (_look, _await_look):
                look = _await_look if inspect.iscoroutinefunction(method) else _look
                setattr(stop, name, functools.partial(look, method))
    except AttributeError:
        return False
    return True


def _look(method: Callable[..., bool], /, *args: object, **kwargs: object) -> bool:
    if is_set := method(*args, **kwargs):
        on_stop_seen.get()()
    return is_set


async def _await_look(method: Callable[[], Awaitable[bool]]) -> bool:
    is_set = await method()
    on_stop_seen.get()()
    return is_set


def is_interruption(error: BaseException) -> bool:
    """Returns whether an exception tells the program to end, and so is no fault of the job."""
    if isinstance(error, Exception):
        return False
    if isinstance(error, BaseExceptionGroup):
        return any(map(is_interruption, error.exceptions))
    killed = getattr(sys.modules.get("greenlet"), "GreenletExit", KeyboardInterrupt)
    if isinstance(error, (KeyboardInterrupt, killed)) or comes_from_signal(error):
        return True
    # A handler may have deleted its arguments.
    handlers = [signal.getsignal(each) for each in signal.valid_signals()]
    codes = [getattr(each, "__code__", None) for each in handlers]
    return any(frame.f_code in codes for frame, _ in traceback.walk_tb(error.__traceback__))


def comes_from_signal(error: BaseException) -> bool:
    """Recognizes a signal handler, which Python calls with the frame that it has interrupted."""
    frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
    for interrupted, handler in pairwise(frames):
        for value in list(handler.f_locals.values()):
            if any(each is interrupted for each in (value if type(value) is tuple else [value])):
                return True
    return False
