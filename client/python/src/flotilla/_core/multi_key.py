"""Calls for several keys: batches and transactions."""

import os
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace

from .advice import naming_keys
from .calls import FINAL_CODES, Cluster, Request, call
from .errors import Failure, FlotillaError, NotDoneError, OutcomeUnknownError
from .keys import get_changed
from .latches import Latch
from .operations import (
    Compare,
    Delete,
    Get,
    Operation,
    Put,
    Result,
    Touch,
    TxnResult,
    compare_json,
    operation_json,
    result_of,
)
from .runtime import monotonic, rng
from .steps import Plan, Sleep
from .values import Document, Duration, Entry, Fence, Key, key_bytes, write_headers

_BATCH_ROUNDS_MAX = 5
#: A cluster counts as overloaded if a read and the write after it both take so long.
_OVERLOAD_SECONDS = 0.5
#: The longest pause after a conflict grows by this time for each rival that the node reports.
_PAUSE_SECONDS_PER_RIVAL = 0.05


def batch(
    cluster: Cluster,
    operations: Iterable[Operation],
    *,
    fence: Fence | None = None,
    idempotency_key: str | None = None,
    timeout: Duration | None = None,
) -> Plan[list[Result | FlotillaError]]:
    """Runs independent operations. One that fails has its exception in place of its result."""
    given = list(operations)
    if not given:
        return []
    request = batch_request(given, fence)
    if not all(isinstance(each, Get) for each in given):
        request = request.once(idempotency_key)
    return (yield from run_batch(cluster, given, request, timeout))


def batch_request(operations: Sequence[Operation], fence: Fence | None) -> Request:
    return _post("/v1/batch", {"operations": [operation_json(each) for each in operations]}, fence)


def run_batch(
    cluster: Cluster, given: Sequence[Operation], request: Request, timeout: Duration | None
) -> Plan[list[Result | FlotillaError]]:
    """Sends the request of a batch, and repeats it while some operations may succeed later."""
    left = cluster.timeout(timeout)
    deadline = monotonic() + left
    results: list[Document] = []
    failures: dict[int, Failure] = {}
    uncertain: set[int] = set()
    # A node that gets the same request again applies only what has not succeeded yet.
    for rounds in range(1, _BATCH_ROUNDS_MAX + 1):
        try:
            answer = yield from call(cluster, request, left)
        except FlotillaError as error:
            if not results:
                raise
            if isinstance(error, OutcomeUnknownError):
                uncertain.update(failures)
            break
        earlier = results
        results = answer.json()["results"]
        # A write that has succeeded stays so, even if its shard does not answer its repetition.
        for at, each in enumerate(earlier):
            if "code" not in each and not isinstance(given[at], Get):
                results[at] = each
        failures = {
            at: Failure.of_problem(each) for at, each in enumerate(results) if "code" in each
        }
        uncertain.update(
            at for at, failure in failures.items() if failure.unknown or answer.follows_loss
        )
        pause = 0.05 * rounds
        left = deadline - monotonic() - pause
        if left < 0.5 or not any(failure.retryable for failure in failures.values()):
            break
        yield Sleep(pause)

    def outcome(at: int, operation: Operation) -> Result | FlotillaError:
        failure = failures.get(at)
        if failure is None:
            return result_of(operation, results[at])
        if isinstance(operation, Get):
            return None if failure.code == "not_found" else failure.error(False)
        if isinstance(operation, Touch) and failure.code == "not_found":
            return None if operation.record else False
        return failure.error(
            at in uncertain and failure.code not in FINAL_CODES, request.idempotency_key
        )

    outcomes: list[Result | FlotillaError] = []
    for at, operation in enumerate(given):
        if not results[at].get("record_omitted"):
            outcomes.append(outcome(at, operation))
            continue
        try:
            outcomes.append((yield from get_changed(cluster, operation.key, timeout)))
        except FlotillaError as error:
            outcomes.append(error)
    return outcomes


def txn(
    cluster: Cluster,
    success: Iterable[Operation],
    *,
    compare: Iterable[Compare] = (),
    failure: Iterable[Operation] = (),
    fence: Fence | None = None,
    idempotency_key: str | None = None,
    timeout: Duration | None = None,
) -> Plan[TxnResult]:
    """Runs `success` if all comparisons hold, and otherwise `failure`, in one atomic step."""
    result, _ = yield from _txn(cluster, success, compare, failure, fence, idempotency_key, timeout)
    return result


def _txn(
    cluster: Cluster,
    success: Iterable[Operation],
    compare: Iterable[Compare],
    failure: Iterable[Operation],
    fence: Fence | None,
    idempotency_key: str | None,
    timeout: Duration | None,
    rival: str | None = None,
) -> Plan[tuple[TxnResult, int]]:
    """Like `txn`. With the client's name as a `rival`, also returns the number of its rivals."""
    then = list(success)
    otherwise = list(failure)
    body = {
        "compare": [compare_json(each) for each in compare],
        "success": [operation_json(each) for each in then],
        "failure": [operation_json(each) for each in otherwise],
    }
    request = _post("/v1/txn", body, fence)
    if rival is not None:
        request = replace(request, headers={**request.headers, "flotilla-rival": rival})
    # With an idempotency key, even a read would need an entry in the log.
    if not all(isinstance(each, Get) for each in then + otherwise):
        request = request.once(idempotency_key)
    document = (yield from call(cluster, request, timeout)).json()
    ran = zip(then if document["succeeded"] else otherwise, document["results"], strict=True)
    results = [result_of(operation, result) for operation, result in ran]
    result = TxnResult(document["succeeded"], int(document["revision"]), results)
    return result, document.get("rivals", 0)


def update(
    cluster: Cluster,
    keys: Iterable[Key],
    decide: Callable[..., Iterable[Operation]],
    *,
    fence: Fence | None = None,
    timeout: Duration | None = None,
) -> Plan[TxnResult]:
    """Reads keys at one moment, and applies the operations that `decide` returns for them.

    `decide` gets an `Entry` or None for each key. It runs again if one of them has changed. A `Put`
    of such a key keeps its time to live, unless it has a `ttl`.
    """
    if isinstance(keys, str | bytes):
        raise TypeError("update takes a list of keys")
    reads = [Get(key) for key in keys]
    limit = cluster.timeout(timeout)
    deadline = monotonic() + limit
    # A write without time for its answer would turn "not done" into "unknown".
    reserve = min(0.5, limit / 4)
    pause = 0.005
    overload = 0.0
    rivals = 0
    has_conflict = False
    latch = Latch(cluster.latches)
    try:
        while (left := deadline - monotonic()) > reserve:
            sent = monotonic()
            entries = (yield from txn(cluster, reads, timeout=left)).results
            reading = monotonic() - sent
            if deadline - monotonic() < reserve:
                break
            with latch.in_function():
                writes = _keeping_ttls(decide(*entries), reads, entries)
            contested = _contested(reads, writes)
            if latch.may_write(contested):
                sent = monotonic()
                unchanged = _unchanged(reads, entries)
                result, rivals = yield from _commit(
                    cluster, writes, unchanged, fence, left - reading
                )
                if result.succeeded:
                    return result
                writing = monotonic() - sent
                if min(reading, writing) >= _OVERLOAD_SECONDS:
                    overload = max(overload, reading + writing)
            reserve = max(reserve, min(2 * reading, limit / 4))
            overload *= 4
            pause = min(max(pause * 3, 4 * reading), 2, max(0, deadline - monotonic()) / 4)
            # In a crowd, each pause but the first may outlast the call.
            crowd = max(overload, rivals * _PAUSE_SECONDS_PER_RIVAL)
            if not has_conflict:
                crowd = min(crowd, deadline - 2 * reserve - monotonic())
            has_conflict = True
            chosen = rng.uniform(0, max(pause, crowd))
            # The wait for the latch must leave time for the read, too.
            if not (yield from latch.wait(contested, chosen, deadline - 1.5 * reserve)):
                break
    finally:
        latch.end()
    if not has_conflict:
        raise Failure("timeout", "reading the keys has left no time to write").error(False)
    raise NotDoneError("others have changed the keys in every attempt", "conflict")


def _keeping_ttls(
    writes: Iterable[Operation], reads: Sequence[Get], entries: Sequence[Result]
) -> list[Operation]:
    # A node refuses `keep` for a new key.
    present = {key_bytes(read.key) for read, entry in zip(reads, entries, strict=True) if entry}
    result: list[Operation] = []
    for each in writes:
        if isinstance(each, Delete):
            present.discard(key_bytes(each.key))
        if isinstance(each, Put) and each.ttl is None and key_bytes(each.key) in present:
            result.append(replace(each, ttl="keep"))
        else:
            result.append(each)
    return result


def _contested(reads: Sequence[Get], writes: Sequence[Operation]) -> set[bytes]:
    written = {key_bytes(each.key) for each in writes if not isinstance(each, Get)}
    return written & {key_bytes(each.key) for each in reads}


def _unchanged(reads: Sequence[Get], entries: Sequence[Result]) -> list[Compare]:
    return [
        Compare(read.key, "revision", "=", entry.revision if isinstance(entry, Entry) else 0)
        for read, entry in zip(reads, entries, strict=True)
    ]


def _commit(
    cluster: Cluster,
    writes: Sequence[Operation],
    compare: Sequence[Compare],
    fence: Fence | None,
    timeout: float,
) -> Plan[tuple[TxnResult, int]]:
    # Forked processes share the name, but not the latches.
    rival = f"{cluster.latches.rival_name}-{os.getpid()}"
    try:
        with naming_keys(writes, compare):
            return (yield from _txn(cluster, writes, compare, (), fence, None, timeout, rival))
    except OutcomeUnknownError as error:
        error.idempotency_key = None  # Another call would read again, and be another request.
        raise


def _post(path: str, body: Document, fence: Fence | None) -> Request:
    return Request("POST", path, {}, write_headers(None, fence), body, members=("results",))
