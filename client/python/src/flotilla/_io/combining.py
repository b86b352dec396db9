"""Sends concurrent requests for single keys to a node as the parts of one request.

The first of the calls sends them all and hands out the answers, so nothing runs in the background.
There is no mutex, which a fork or a signal handler could find held.
"""

import contextlib
import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from urllib.parse import urlsplit

from .._core.errors import Failure
from .._core.runtime import monotonic
from .._core.steps import Answer, Outcome, Send
from . import http
from .exchange import Exchange
from .settings import Settings
from .waits import SLICE_SECONDS, Wait, Waiting, Wakeup

_TYPE = "application/vnd.flotilla.combined"
#: A node takes 256 parts and 512 KiB.
_PARTS_MAX = 128
_BYTES_MAX = 256 << 10
#: Larger parts gain little, and would delay the others.
PART_BYTES_MAX = 16 << 10
_HEAD_BYTES_MAX = 4 << 10
#: Time for which the first call waits for others, if the client has any in progress.
_GATHER_SECONDS = 0.001
#: Times for which calls go alone after a combined request was refused, or has failed.
_REFUSED_SECONDS = 60.0
_FAILED_SECONDS = 5.0
_BROKEN = Failure("unreachable", "a combined request has ended without this answer", unknown=True)


class _Part:
    def __init__(self, frame: bytes):
        self.frame = frame
        self.wakeup = Wakeup()
        #: None means that the request was not carried out.
        self.outcome: Outcome = None
        self._ticket = [None]

    def claim(self) -> bool:
        """Succeeds once: for the call that sends the part, or for the one that withdraws it."""
        try:
            self._ticket.pop()
        except IndexError:
            return False
        return True

    def settle(self, outcome: Outcome) -> None:
        if not self.wakeup.is_awake:
            self.outcome = outcome
            self.wakeup.wake()


@dataclass
class _Group:
    """The parts that leave together. They have one node, route, token and time limit."""

    sender: object
    parts: list[_Part] = field(default_factory=list)
    size: int = 0
    has_left: bool = False


class Combiner:
    """Combines the calls of threads, or of the tasks of one event loop.

    A call cannot wait for another one for which `caller` returns an equal result.
    """

    def __init__(self, settings: Settings, caller: Callable[[], object]):
        self._settings = settings
        self._caller = caller
        self._calls = set[object]()
        self._groups: dict[object, _Group] = {}
        self._alone_ends: dict[tuple[str, str], float] = {}

    @contextlib.contextmanager
    def counted(self) -> Iterator[None]:
        """Encloses a request that may be combined, also if it then goes alone."""
        own = object()
        try:
            self._calls.add(own)
            yield
        finally:
            self._calls.discard(own)

    def send(self, exchange: Exchange, step: Send) -> Waiting[Outcome]:
        """Returns None if nothing was sent or carried out. The request must then go alone."""
        node, _, rest = step.url.rpartition("/v1/")
        lane = node, urlsplit(step.url).path
        if len(self._calls) < 2 or monotonic() < self._alone_ends.get(lane, 0):
            return None
        if exchange.must_stop():  # As the first call, it would stop the others, too.
            return None
        # A token function may have another token for each thread or task.
        token = http.token_of(self._settings)
        if isinstance(token, Failure):
            return token
        if (frame := _frame_of(step, f"/v1/{rest}")) is None:
            return None
        part = _Part(frame)
        own = _Group(self._caller())
        name = lane, token, round(step.silence, 1)
        group = self._groups.setdefault(name, own)
        if group.has_left or len(group.parts) >= _PARTS_MAX or group.size >= _BYTES_MAX:
            group = self._groups[name] = own
        if group is not own and group.sender == own.sender:
            return None
        group.size += len(frame)
        group.parts.append(part)
        if group is own:
            yield from self._lead(exchange, replace(step, token=token), lane, name, group)
            return part.outcome
        return (yield from self._follow(exchange, step, group, part))

    def _follow(
        self, exchange: Exchange, step: Send, group: _Group, part: _Part
    ) -> Waiting[Outcome]:
        end = min(monotonic() + step.silence + SLICE_SECONDS, step.deadline)
        try:
            if not group.has_left:
                yield Wait(min(SLICE_SECONDS, step.silence / 4), wakeup=part.wakeup)
            # The first call may have left without this one, or a signal may have interrupted it.
            if part.claim():
                group.has_left = True
                return None
            while not part.wakeup.is_awake:
                exchange.check_process()
                if (left := end - monotonic()) <= 0:
                    return Failure("timeout", "the node has not answered in time", unknown=True)
                yield Wait(min(left, SLICE_SECONDS), wakeup=part.wakeup)
            return part.outcome
        finally:
            part.claim()  # A cancelled call must not be sent later.

    def _lead(
        self, exchange: Exchange, step: Send, lane: tuple[str, str], name: object, group: _Group
    ) -> Waiting[None]:
        parts: list[_Part] = []
        rest: Outcome = None
        try:
            try:
                yield Wait(_GATHER_SECONDS)
            finally:
                group.has_left = True
                if self._groups.get(name) is group:
                    self._groups.pop(name, None)
                parts = [each for each in group.parts.copy() if each.claim()]
            if len(parts) > 1:
                rest = _BROKEN
                rest = yield from self._fly(exchange, step, lane, parts)
        finally:
            for each in parts:
                each.settle(rest)

    def _fly(
        self, exchange: Exchange, step: Send, lane: tuple[str, str], parts: list[_Part]
    ) -> Waiting[Outcome]:
        """Settles the parts as their answers arrive. Returns the outcome of all others."""
        request = replace(
            step,
            method="POST",
            url=f"{lane[0]}/v1/combined",
            headers={"content-type": _TYPE},
            body=b"".join(each.frame for each in parts),
            on_piece=_Reader(parts).feed,
        )
        try:
            whole = yield from exchange.perform(request)
        except _MalformedError:
            whole = _BROKEN
        if all(each.wakeup.is_awake for each in parts):
            return None
        if isinstance(whole, Answer) and whole.status < 300:
            whole = _BROKEN
        pause = _FAILED_SECONDS
        if isinstance(whole, Answer):
            # Sending each part again would add to an overload. Other refusals may concern only
            # the route, the size, or a token that has just been replaced.
            if whole.status != 429 and (whole.status < 500 or whole.status == 501):
                pause = pause if whole.status in (401, 408) else _REFUSED_SECONDS
                whole = None
            elif "problem+json" in whole.headers.get("content-type", ""):
                pause = 0
        self._alone_ends[lane] = monotonic() + pause
        return whole


def _frame_of(step: Send, path: str) -> bytes | None:
    body = step.body or b""
    assert isinstance(body, bytes)
    head = {"method": step.method, "path": path, "headers": step.headers, "body_bytes": len(body)}
    line = json.dumps(head, separators=(",", ":")).encode() + b"\n"
    if len(line) > _HEAD_BYTES_MAX or len(body) > PART_BYTES_MAX:
        return None
    return line + body + b"\n" if body else line


class _MalformedError(Exception):
    """The answer does not have the format that its content type names."""


class _Reader:
    """Splits an answer into those of the parts: a line of JSON, then a body and a line feed."""

    def __init__(self, parts: list[_Part]):
        self._parts = parts
        self._rest = bytearray()

    def feed(self, whole: Answer, piece: bytes) -> None:
        if whole.status == 200 and whole.headers.get("content-type", "").startswith(_TYPE):
            self._rest += piece
            try:
                while self._settle_next(whole):
                    pass
            except (ValueError, LookupError, TypeError) as error:
                raise _MalformedError from error

    def _settle_next(self, whole: Answer) -> bool:
        start = self._rest.find(b"\n") + 1
        if start == 0:
            return False
        head = json.loads(self._rest[:start])
        size = int(head["body_bytes"])
        end = start + size + 1 if size > 0 else start
        if len(self._rest) < end:
            return False
        body = bytes(self._rest[start : start + size])
        del self._rest[:end]
        answer = Answer(int(head["status"]), dict(head["headers"]), body)
        if whole.is_of_closed_cluster:
            answer.headers = {**answer.headers, "flotilla-closed": "true"}
        # A request of its own notices if the client has a newer token.
        self._parts[head["part"]].settle(None if answer.status == 401 else answer)
        return True
