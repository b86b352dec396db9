"""Watches, which continue on another node after the last event that has arrived."""

import json
from collections.abc import Generator, Iterable
from dataclasses import replace
from typing import Any

from .calls import FULL_CODES, SILENCE_MIN, Attempts, Cluster, failure_of, target
from .errors import Failure
from .outages import is_transient, logger
from .runtime import monotonic, warn
from .steps import Emit, Flow, Plan, Read, Send, Step
from .values import Duration, Event, Key, entry_of, key64, key_of, key_text, seconds

#: Nodes send something at least every 30 seconds.
_SILENCE_MAX = 35.0
_CHECK_SECONDS = 2.0
#: A node that repeats this header sends something every second, and `live` once all shards deliver.
LIVENESS = {"flotilla-liveness": "true"}
MISSED_BEATS_SECONDS = 3.0
#: A value of 8 MiB can take six times as much in JSON, and `previous` adds a second one.
_EVENT_BYTES_MAX = 128 << 20
TOO_LARGE = Failure("bad_answer", "an event of the watch is too large", retryable=False)
#: With these codes, the changes may happen in another cluster.
_CLOSED_CODES = ("writes_closed", "restoring")
_REFUSAL_CODES = (*FULL_CODES, "rate_limited")
_LOG_GAP = 60.0


class EventParser:
    """Splits server-sent events. An event counts only when its empty line has arrived."""

    def __init__(self) -> None:
        self._rest = bytearray()

    @property
    def is_overfull(self) -> bool:
        return len(self._rest) > _EVENT_BYTES_MAX

    def feed(self, chunk: bytes) -> list[dict[str, str]]:
        searched = max(0, len(self._rest) - 1)
        self._rest += chunk.replace(b"\r", b"")
        end = self._rest.rfind(b"\n\n", searched)
        if end < 0:
            return []
        blocks = self._rest[:end].decode().split("\n\n")
        del self._rest[: end + 2]
        fields = ([line.partition(":") for line in block.split("\n")] for block in blocks)
        events = ({name: text.removeprefix(" ") for name, _, text in each} for each in fields)
        return [event for event in events if "event" in event]


def watch(
    cluster: Cluster,
    *,
    prefix: Key | Iterable[Key] | None = None,
    key: Key | Iterable[Key] | None = None,
    initial: bool = False,
    previous: bool = False,
    after: str | None = None,
    idle: Duration | None = None,
    outage: Duration = 300,
) -> Flow[Event | None]:
    """Reports each change of the keys once. Without `prefix` and `key`, it watches all keys.

    `initial` reports the current state first. `after` continues at the `position` of an event.
    `previous` adds the entry before each change to its event.
    The iteration ends after `idle` without an event, and raises if no node works for `outage`.
    """
    query = [("prefix", key_text(each)) for each in _several(prefix)]
    query += [("key64", key64(each)) for each in _several(key)]
    if not query and (prefix, key) != (None, None):
        raise ValueError("the list of keys or prefixes is empty; omit it to watch all keys")
    if previous:
        query.append(("previous", "true"))
    if initial and after is not None:
        warn("initial is ignored, because the watch continues at `after`")
    idle_seconds = float("inf") if idle is None else seconds(idle)
    return _Watch(cluster, query, initial, after, idle_seconds, seconds(outage)).run()


def _several(given: Key | Iterable[Key] | None) -> Iterable[Key]:
    return [given] if isinstance(given, str | bytes) else given or ()


class _Watch:
    """Emits None as soon as no later change can be missed, and then the events."""

    def __init__(
        self,
        cluster: Cluster,
        query: list[tuple[str, str]],
        initial: bool,
        position: str | None,
        idle: float,
        outage: float,
    ):
        self._cluster = cluster
        self._query = query
        self._initial = initial
        self._position = position
        self._idle = idle
        self._outage = outage
        self._attempts = Attempts(cluster, cluster.timeout(None))
        self._attempts.lasting_end = float("inf")
        self._has_begun = self._has_warned = False
        #: Whether a node has said that it gets no changes of a shard, and none has delivered since.
        self._is_in_doubt = False

    def run(self) -> Flow[Event | None]:
        while True:
            query: list[tuple[str, str | None]] = [*self._query, ("after", self._position)]
            if self._initial and self._position is None:
                query.append(("initial", "true"))
            url = self._attempts.url + target("/v1/watch", query)
            silence = self._attempts.silence(SILENCE_MIN)
            deadline = monotonic() + silence
            outcome = yield Send("GET", url, LIVENESS, None, silence, deadline, stream=True)
            failure = self._refusal(failure_of(outcome, self._attempts.url)) or (
                yield from self._receive("flotilla-liveness" in outcome.headers)
            )
            if failure is None:
                return
            self._log(failure)
            if last := (yield from self._attempts.failed(failure)):
                raise last.error(False)

    def _log(self, failure: Failure) -> None:
        """Logs a failure after which the program may get no changes for a long time."""
        now = monotonic()
        if failure.code in _CLOSED_CODES and not self._has_warned:
            self._has_warned = True
        elif failure.code in _REFUSAL_CODES and now - self._cluster.refusal_logged >= _LOG_GAP:
            self._cluster.refusal_logged = now
        else:
            return
        logger.warning("a watch waits and tries again: %s (%s)", failure.message, failure.code)

    def _refusal(self, failure: Failure | None) -> Failure | None:
        """A watch that has begun retries after every transient error."""
        if failure is not None and self._has_begun and is_transient(self._cluster, failure.code):
            return replace(failure, retryable=True)
        return failure

    def _receive(
        self, has_beats: bool
    ) -> Generator[Step | Emit[Event | None], Any, Failure | None]:
        """Follows one connection. Returns why it has ended, or None if the watch was idle."""
        if self._initial or self._position is not None:
            yield from self._begin()
        parser = EventParser()
        heard = reported = monotonic()
        is_live = not has_beats
        # Until the node has learnt what a shared watch has read, it may hold events back.
        unconfirmed = 0
        self._is_in_doubt &= has_beats
        while not parser.is_overfull:
            may_idle = is_live and unconfirmed == 0
            left = reported + self._idle - monotonic() if may_idle else _CHECK_SECONDS
            chunk = yield Read(min(_CHECK_SECONDS, max(0.01, left)))
            if isinstance(chunk, Failure):
                return chunk
            if chunk is None:
                is_idle = may_idle and self._has_begun and monotonic() - reported >= self._idle
                if failure := (yield from self._check(heard, has_beats, is_idle)):
                    return failure
                if is_idle:
                    return None
                continue
            for fields in parser.feed(chunk) if isinstance(chunk, bytes) else chunk:
                if fields["event"] == "error":
                    failure = Failure.of_problem(json.loads(fields["data"]))
                    self._is_in_doubt |= failure.code == "no_leader"
                    # The token has expired. The next connection reads the current one.
                    return replace(
                        failure, retryable=failure.retryable or failure.code == "unauthenticated"
                    )
                if fields["event"] == "live":
                    is_live = True
                    self._is_in_doubt = self._has_warned = False
                elif fields["event"] in ("sent", "confirmed"):
                    unconfirmed += 1 if fields["event"] == "sent" else -1
                    reported = monotonic()
                self._position = fields.get("id") or self._position
                yield from self._begin()
                if event := _event_of(fields, self._position or ""):
                    yield Emit(event)
                    reported = monotonic()
                # The other shards of a node may deliver while one does not.
                if not self._is_in_doubt:
                    self._attempts.restart(self._outage)
            if has_beats and is_live:
                self._attempts.restart(self._outage)
            heard = monotonic()
        return TOO_LARGE

    def _begin(self) -> Flow[None]:
        if not self._has_begun:
            self._has_begun = self._cluster.has_answered = self._cluster.was_accepted = True
            yield Emit(None)
            self._attempts.restart(self._outage)

    def _check(self, heard: float, has_beats: bool, is_idle: bool) -> Plan[Failure | None]:
        """Tells a quiet watch from a node that is frozen, or cut off from the others."""
        url = self._attempts.url
        if monotonic() - heard > (MISSED_BEATS_SECONDS if has_beats else _SILENCE_MAX):
            return Failure("timeout", f"the watch on {url} is silent")
        # An idle watch ends, so it cannot wait for the next heartbeat.
        if has_beats and not is_idle:
            return None
        deadline = monotonic() + _CHECK_SECONDS
        outcome = yield Send(
            "GET", f"{url}/readyz", {}, None, _CHECK_SECONDS, deadline, urgent=True
        )
        if isinstance(outcome, Failure):
            return outcome
        # A proxy may refuse this path although the node works.
        if outcome.status >= 500:
            return Failure("unreachable", f"{url} is not ready")
        if self._has_begun:
            self._attempts.restart(self._outage)
        return None


def _event_of(fields: dict[str, str], position: str) -> Event | None:
    kind: Any = fields["event"]
    if kind in ("synced", "reset"):
        return Event(kind, position)
    if kind not in ("put", "delete", "expire"):
        return None
    data = json.loads(fields["data"])
    key = key_of(data)
    entry = entry_of(key, data) if kind == "put" else None
    previous = entry_of(key, data["previous"]) if data.get("previous") else None
    revision = int(data["revision"])
    return Event(kind, position, key, revision, entry, data.get("transaction_id"), previous)
