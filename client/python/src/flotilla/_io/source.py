"""The body of an upload: a file or an iterable, read piece by piece.

A source that an earlier upload has read from must not pass for a shorter value. So a file returns
to its position after a failure, and other sources are remembered for as long as they exist.
"""

import functools
import hashlib
import io
import os
import sys
import weakref
from collections import deque
from collections.abc import AsyncIterable, Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Any, Self

from .waits import Pull, Readable, StoppedError, Waiting, in_thread, pass_signal

_PIECE_BYTES = 256 << 10
_KEPT_MAX = 1000
#: Only these are known to begin anew each time. A subclass or a wrapper may continue instead.
_REPEATABLE = (list, tuple, deque, set, frozenset, dict, type({0: 0}.values()))
_USED = "an earlier upload has read from this source, so bytes would be missing: open it again"


class SourceError(Exception):
    """Carries an error of the program's source past the handlers for errors of the network."""


@dataclass
class _Use:
    """An upload that has begun to read a source."""

    start: int
    has_bytes: bool = False
    is_stored: bool = False
    is_reading: bool = False


#: By the id of the source. The first member is a weak reference to it, or else the source itself.
_uses: dict[int, tuple[object, _Use]] = {}


def _remember(given: object, use: _Use) -> None:
    try:
        _uses[id(given)] = weakref.ref(given, functools.partial(_uses.pop, id(given))), use
    except TypeError:
        # Built-in iterators have no weak references. They stay while the program has them, too.
        kept = [(at, each) for at, each in _uses.copy().items() if type(each[0]) is not weakref.ref]
        for age, (at, each) in enumerate(reversed(kept)):
            if age >= _KEPT_MAX or getattr(sys, "getrefcount", id)(each[0]) <= 2:
                _uses.pop(at, None)
        _uses[id(given)] = given, use


class Source:
    """Reads a source for each attempt, and records how far the attempt has come."""

    def __init__(
        self, given: Iterable[bytes] | AsyncIterable[bytes] | bytes, *, may_block: bool = True
    ):
        if isinstance(given, bytes | bytearray | memoryview):
            given = io.BytesIO(given)
        if isinstance(given, str | io.TextIOBase) or not isinstance(
            given, Iterable if may_block else Iterable | AsyncIterable
        ):
            raise TypeError("upload takes a file that is open with 'rb', or an iterable of bytes")
        file: Any = given
        self._given = file
        self._may_block = may_block
        self._earlier = _uses.get(id(given), (None, None))[1]
        self._use = _Use(0)
        self._pieces: Any = None
        self.refuses_empty = False
        self._can_seek = isinstance(given, Iterable) and getattr(given, "seekable", bool)()
        #: Known only for a file that can seek to its end.
        self.size: int | None = None
        if self._earlier is not None and self._earlier.is_reading:
            raise ValueError("an earlier upload is still reading from this source")
        if self._can_seek:
            self._measure()
        elif any(getattr(given, name, True) is None for name in ("gi_frame", "ag_frame")):
            raise ValueError("the generator has finished, so it has no bytes: create it again")
        elif self._earlier and not self._earlier.is_stored:
            raise ValueError(_USED)
        self._is_async = not may_block and self.size is None and isinstance(given, AsyncIterable)
        self.rewind()

    def _measure(self) -> None:
        start = self._use.start = self._given.tell()
        if self._earlier is not None and start > self._earlier.start:
            raise ValueError(_USED)
        self._earlier = None
        _remember(self._given, self._use)
        try:
            self._given.seek(0, io.SEEK_END)
            self.size = max(0, self._given.tell() - start)
        except OSError as error:
            pass_signal(error)
        if not self.size:
            # A file in /proc has bytes, but no size.
            self._given.seek(start)
            self.size = None if self._given.read(1) else 0
            self._given.seek(start)
        if self.size == 0 and start > 0:
            self.__exit__(ValueError)
            raise ValueError("the file is at its end, so it has no bytes: call seek(0) first")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        self._use.is_stored = failure is None
        if not self._can_seek or self._use.is_reading:
            return
        try:
            if failure is not None:
                self._given.seek(self._use.start)
            _uses.pop(id(self._given), None)
        except (OSError, ValueError) as error:
            pass_signal(error)

    @property
    def can_repeat(self) -> bool:
        return not self._use.is_reading and (self.size is not None or not self.has_begun)

    @property
    def sha256(self) -> str:
        return self._digest.hexdigest()

    def rewind(self) -> None:
        """Prepares the next attempt."""
        self.has_begun = False
        self.is_complete = self.size == 0
        self._digest = hashlib.sha256()
        self._done = 0

    def next(self, readable: Readable, must_stop: Callable[[], bool]) -> Waiting[bytes | None]:
        """Returns the next piece, or None at the end."""
        try:
            if not self.has_begun:
                self._begin()
            piece = yield from self._fetch(readable, must_stop)
            return self._count(piece)
        except StoppedError:
            raise
        except Exception as error:
            pass_signal(error)
            raise SourceError(error) from error

    def _begin(self) -> None:
        self.has_begun = True
        if self.size is None and type(self._given) not in _REPEATABLE:
            _remember(self._given, self._use)
        self._pieces = aiter(self._given) if self._is_async else self._read()

    def _fetch(self, readable: Readable, must_stop: Callable[[], bool]) -> Waiting[bytes | None]:
        piece: bytes | None
        if self._is_async:
            piece = yield Pull(self._pieces, must_stop)
        elif self.size is None and _is_pipe(self._given):
            yield from readable(self._given.fileno())
            piece = getattr(self._given, "read1", self._given.read)(_PIECE_BYTES) or None
        elif self._may_block or type(self._given) in (io.BytesIO, list, tuple):
            piece = next(self._pieces, None)
        else:
            self._use.is_reading = True
            piece = yield from in_thread(self._next_in_thread, readable)
        return piece

    def _next_in_thread(self) -> Any:
        try:
            return next(self._pieces, None)
        finally:
            self._use.is_reading = False

    def _read(self) -> Iterator[bytes]:
        if self.size is not None:
            while left := self.size - self._done:
                # Another upload may have moved the position.
                if self._given.tell() != (position := self._use.start + self._done):
                    self._given.seek(position)
                if not (piece := self._given.read(min(left, _PIECE_BYTES))):
                    raise ValueError("the file has become shorter during the upload")
                yield piece
        elif hasattr(self._given, "read"):
            yield from map(_checked, iter(lambda: self._given.read(_PIECE_BYTES), b""))
        else:
            yield from map(_checked, self._given)

    def _count(self, piece: bytes | None) -> bytes | None:
        self._digest.update(piece or b"")
        self._use.has_bytes |= bool(piece)
        if piece is None and self._done == 0 and self._earlier and self._earlier.has_bytes:
            # The earlier upload has used the source up.
            _remember(self._given, self._earlier)
            raise ValueError(_USED)
        is_empty = piece is None and self._done == 0 and self.size is None
        if is_empty and self.refuses_empty and type(self._given) not in _REPEATABLE:
            raise ValueError("it has no bytes, and may have been read before: set allow_empty")
        self._done += len(piece or b"")
        self.is_complete = piece is None or self._done == self.size
        return None if piece is None else bytes(piece)


def _checked(piece: bytes) -> bytes:
    """None, as from a stream that does not block, must not pass for the end."""
    return bytes(memoryview(piece))


def _is_pipe(given: Any) -> bool:
    raw = given.raw if type(given) is io.BufferedReader else given
    return type(raw) is io.FileIO and os.name == "posix"
