"""Describes the exception of a job in the bytes that a node keeps of it."""

import os
import traceback
from collections.abc import Iterator

#: A node keeps only these first bytes of an error.
_BYTES_MAX = 1000
#: The messages leave the other bytes to the traceback.
_MESSAGES_BYTES_MAX = 700
_ERRORS_MAX = 6
_SEARCHED_MAX = 100
_PACKAGE = os.path.dirname(os.path.dirname(__file__)) + os.sep


def failure_text(error: BaseException | str) -> str:
    """Returns the message, those of the causes, and the traceback with the innermost call first."""
    if isinstance(error, str):
        return _cut(error, _BYTES_MAX, "")
    errors = list(_with_causes(error))
    if len(errors) > _ERRORS_MAX:
        errors = [*errors[: _ERRORS_MAX - 1], errors[-1]]
    messages = [_message(error), *(f"caused by: {_message(each)}" for each in errors[1:])]
    lines = _shortened(messages)
    # Each cause gets the place where it was raised, before the error's own calls fill the rest.
    calls = [_calls(error), *(_calls(each)[:1] for each in errors[1:])]
    left = _BYTES_MAX - _size("\n".join(lines))
    for depth in range(max(map(len, calls))):
        for at, each in enumerate(calls):
            if depth < len(each) and (left := left - _size(each[depth])) >= 0:
                lines[at] += each[depth]
    return "\n".join(lines)


def _with_causes(error: BaseException) -> Iterator[BaseException]:
    """Yields an error, its causes and the members of groups. They can form a circle."""
    seen = set[int]()
    pending = [error]
    while pending and len(seen) < _SEARCHED_MAX:
        each = pending.pop()
        if id(each) in seen:
            continue
        seen.add(id(each))
        yield each
        if each.__cause__ is not None:
            pending.append(each.__cause__)
        elif each.__context__ is not None and not each.__suppress_context__:
            pending.append(each.__context__)
        if isinstance(each, BaseExceptionGroup):
            pending.extend(reversed(each.exceptions))


def _message(error: BaseException) -> str:
    try:
        return "".join(traceback.format_exception_only(error)).strip()
    except Exception:  # An attribute of the program's class can raise.
        return type(error).__name__


def _shortened(messages: list[str]) -> list[str]:
    """Cuts the longest messages, so that none of them pushes out another."""
    result = list(messages)
    left = _MESSAGES_BYTES_MAX
    order = sorted(range(len(messages)), key=lambda at: _size(messages[at]))
    for done, at in enumerate(order):
        result[at] = _cut(messages[at], left // (len(order) - done), "...")
        left -= _size(result[at])
    return result


def _calls(error: BaseException) -> list[str]:
    lines = []
    for frame, line in traceback.walk_tb(error.__traceback__):
        path = frame.f_code.co_filename
        if not path.startswith(_PACKAGE):
            file = "/".join(path.split(os.sep)[-2:])
            lines.append(_cut(f"\n  at {frame.f_code.co_name} ({file}:{line})", 150, "..."))
    return lines[::-1]


def _size(text: str) -> int:
    return len(text.encode(errors="replace"))


def _cut(text: str, limit: int, mark: str) -> str:
    data = text.encode(errors="replace")
    if len(data) <= limit:
        return data.decode()
    return data[: limit - len(mark)].decode(errors="ignore") + mark
