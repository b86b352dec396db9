"""The clock, random numbers and warnings. Mocks in a program's tests affect only warnings."""

import functools
import os
import random
import sys
import time
import uuid
import warnings
from collections.abc import Callable

#: freezegun replaces `time.monotonic` under every name that a module has for it.
monotonic: Callable[[], float] = (
    functools.partial(time.clock_gettime, time.CLOCK_MONOTONIC)
    if hasattr(time, "clock_gettime")
    else functools.partial(time.monotonic)
)
#: It neither follows nor advances `random.seed`.
rng = random.SystemRandom()


def unique_name() -> str:
    """With a mock of `uuid.uuid4`, different writes would pass for repetitions of one."""
    return str(uuid.UUID(int=rng.getrandbits(128), version=4))


def warn(message: str, category: type[Warning] = UserWarning) -> None:
    """Names the line of the program that has called the client."""
    own = os.path.dirname(os.path.dirname(__file__)) + os.sep
    level, frame = 1, sys._getframe()
    while frame.f_back and (
        frame.f_code.co_filename.startswith(own) or frame.f_globals.get("__name__") == "contextlib"
    ):
        level, frame = level + 1, frame.f_back
    warnings.warn(message, category, stacklevel=level)


class BlockReminder:
    """Warns if it is dropped before `dismiss`, like a coroutine that nobody has awaited."""

    def __init__(self, method: str):
        self._method = method
        self._is_due = True

    def dismiss(self) -> None:
        self._is_due = False

    def __del__(self) -> None:
        if self._is_due:
            warn(f"{self._method} has done nothing: use it in a `with` statement", RuntimeWarning)
