"""The body of an upload: a file or an iterable, read piece by piece."""

import asyncio
import hashlib
import io
from collections.abc import AsyncIterable, AsyncIterator, Iterable, Iterator
from typing import Any

_PIECE_BYTES = 256 << 10


class SourceError(Exception):
    """Carries an error of the program's source past the handlers for errors of the network."""


class Source:
    """Reads a source for each attempt, and records how far the attempt has come."""

    def __init__(self, given: Iterable[bytes] | AsyncIterable[bytes] | bytes):
        if isinstance(given, bytes | bytearray | memoryview):
            given = io.BytesIO(given)
        if isinstance(given, str | io.TextIOBase) or not isinstance(
            given, Iterable | AsyncIterable
        ):
            raise TypeError("upload takes a file that is open with 'rb', or an iterable of bytes")
        file: Any = given
        self._given = file
        self._start = 0
        #: Known only for a file that can seek.
        self.size: int | None = None
        if isinstance(given, Iterable) and getattr(given, "seekable", bool)():
            self._start = file.tell()
            file.seek(0, io.SEEK_END)
            self.size = max(0, file.tell() - self._start)
        self.rewind()

    @property
    def can_repeat(self) -> bool:
        return self.size is not None or not self.has_begun

    @property
    def sha256(self) -> str:
        return self._digest.hexdigest()

    def rewind(self) -> None:
        """Prepares the next attempt."""
        self.has_begun, self.is_complete = False, self.size == 0
        self._digest, self._done = hashlib.sha256(), 0

    def pieces(self) -> Iterator[bytes]:
        self.has_begun = True
        try:
            yield from map(self._count, self._read())
        except Exception as error:
            raise SourceError(error) from error
        self.is_complete = True

    async def async_pieces(self) -> AsyncIterator[bytes]:
        if not isinstance(self._given, AsyncIterable):
            pieces = self.pieces()
            while (piece := await asyncio.to_thread(next, pieces, None)) is not None:
                yield piece
            return
        self.has_begun = True
        try:
            async for piece in self._given:
                yield self._count(piece)
        except Exception as error:
            raise SourceError(error) from error
        self.is_complete = True

    def _read(self) -> Iterator[bytes]:
        if self.size is not None:
            self._given.seek(self._start)
            while left := self.size - self._done:
                if not (piece := self._given.read(min(left, _PIECE_BYTES))):
                    raise ValueError("the file has become shorter during the upload")
                yield piece
        elif hasattr(self._given, "read"):
            yield from iter(lambda: self._given.read(_PIECE_BYTES), b"")
        else:
            yield from self._given

    def _count(self, piece: bytes) -> bytes:
        self._digest.update(piece)
        self._done += len(piece)
        self.is_complete = self._done == self.size
        return bytes(piece)
