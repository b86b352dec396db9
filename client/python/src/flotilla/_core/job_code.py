"""Lets a worker observe the function of a job from the outside."""

import contextvars
import functools
import inspect
import signal
import sys
import threading
import traceback
from collections.abc import Awaitable, Callable
from contextlib import AsyncContextDecorator, ContextDecorator
from itertools import count, pairwise
from typing import Any

_GENERATOR = "the function of a job must not be a generator, because its body would never run"
_COROUTINE = "an `async def` needs the method `work` of AsyncClient"


class Run:
    """One call of a job's function, until `end`. Calls `note` if it may have seen `stop`.

    A new thread or a pool does not inherit the context that tells who looks at the event. So a look
    from any other thread counts for all calls that were running when it began. Only `bystanders`
    are known not to work for the function.
    """

    def __init__(self, stop: object, bystanders: set[int | None], note: Callable[[], None]):
        self.stop = stop
        self.bystanders = bystanders
        self.note = note
        self.began = next(_moments)
        self._token = _current.set(self)
        _runs.add(self)

    def end(self) -> None:
        _runs.discard(self)
        _current.reset(self._token)


_current = contextvars.ContextVar[Run | None]("run", default=None)
_runs = set[Run]()
_moments = count()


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
    """Lets an event tell each `Run` when it is found set. Returns whether the event can.

    A function that returns after that may have left its work undone. Nothing else shows it,
    because the function gets the event from the program, and not from the worker.
    """
    try:
        for name in "is_set", "wait":
            method = getattr(stop, name, None)
            if method is not None and getattr(method, "func", None) not in (_look, _await_look):
                look = _await_look if inspect.iscoroutinefunction(method) else _look
                setattr(stop, name, functools.partial(look, stop, method))
    except AttributeError:
        return False
    return True


def is_set(stop: Any) -> bool:
    """Looks at the event for a worker. That concerns only a job within which the worker runs."""
    method = stop.is_set
    if getattr(method, "func", None) is _look:
        method = method.args[1]
    if (result := bool(method())) and (run := _current.get()) is not None:
        run.note()
    return result


def _look(stop: object, method: Callable[..., bool], /, *args: object, **kwargs: object) -> bool:
    began = next(_moments)
    result = method(*args, **kwargs)
    if result and (own := _current.get()) is not None:
        own.note()
    elif result:
        thread = threading.get_ident()
        for run in _runs.copy():
            if run.stop is stop and run.began < began and thread not in run.bystanders:
                run.note()
    return result


async def _await_look(_stop: object, method: Callable[[], Awaitable[bool]]) -> bool:
    result = await method()
    if (run := _current.get()) is not None:
        run.note()
    return result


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
