"""Calls for single keys, for lists, and for times to live."""

import hashlib
import os
from datetime import datetime, timedelta

from .advice import advised
from .calls import TEST_SCOPE, Cluster, Request, call
from .errors import NotDoneError, NotFoundError, OutcomeUnknownError
from .pages import Pages
from .steps import Emit, Flow, Plan
from .values import (
    Consistency,
    Document,
    Duration,
    Entry,
    Fence,
    Incremented,
    Key,
    ListConsistency,
    Sizes,
    Ttl,
    Value,
    Written,
    consistency_text,
    duration_text,
    entry_of,
    entry_of_headers,
    integer_text,
    key64,
    key_of,
    key_text,
    seconds,
    time_text,
    ttl_text,
    type_of,
    value_bytes,
    write_headers,
    written_of,
)

#: The TTL groups that tests have renewed, in base64. No route lists groups that have no keys.
groups_of_tests: set[str] = set()


@advised
def get(
    cluster: Cluster,
    key: Key,
    *,
    consistency: Consistency | None = None,
    wait: Duration = 0,
    timeout: Duration | None = None,
) -> Plan[Entry | None]:
    """Returns the entry, or None if there is no such key. Use `download` above 64 MiB.

    `wait` is the time to wait for a key that does not exist yet, at most one minute.
    """
    query = {"key64": key64(key), "consistency": consistency_text(consistency)}
    request = Request("GET", "/v1/kv", query, wait=seconds(wait), is_value=True)
    try:
        answer = yield from call(cluster, request, timeout)
    except NotFoundError:
        return None
    entry = entry_of_headers(key, answer.headers, answer.body)
    if entry.sha256 is not None and entry.sha256 != hashlib.sha256(answer.body).hexdigest():
        raise NotDoneError("the value does not have its SHA-256", "digest_mismatch")
    return entry


def get_changed(cluster: Cluster, key: Key, timeout: Duration | None) -> Plan[Entry | None]:
    """Reads a key after a change. An error must not claim that nothing was done."""
    try:
        return (yield from get(cluster, key, timeout=timeout))
    except NotDoneError as error:
        message = f"the change was applied, but reading the key has failed: {error}"
        raise OutcomeUnknownError(message, error.code, error.problem) from error


@advised
def put(
    cluster: Cluster,
    key: Key,
    value: Value,
    *,
    ttl: Ttl | None = None,
    delay: Duration | None = None,
    at: datetime | None = None,
    content_type: str | None = None,
    if_revision: int | None = None,
    fence: Fence | None = None,
    idempotency_key: str | None = None,
    timeout: Duration | None = None,
) -> Plan[Written]:
    """Stores a value. With `if_revision=0`, the key must not exist.

    `delay` or `at` holds a job back. With another `if_revision`, a delayed job stays delayed.
    """
    query = {"key64": key64(key), "ttl": ttl_text(ttl), "at": time_text(at)}
    query["delay"] = None if delay is None else duration_text(delay)
    headers = {"content-type": type_of(value, content_type), **write_headers(if_revision, fence)}
    request = Request("PUT", "/v1/kv", query, headers, value_bytes(value), members=("revision",))
    request = request.once(idempotency_key)
    return written_of((yield from call(cluster, request, timeout)).json())


@advised
def delete(
    cluster: Cluster,
    key: Key,
    *,
    if_revision: int | None = None,
    fence: Fence | None = None,
    idempotency_key: str | None = None,
    timeout: Duration | None = None,
) -> Plan[bool]:
    """Deletes a key, and returns whether it has existed."""
    headers = write_headers(if_revision, fence)
    request = Request("DELETE", "/v1/kv", {"key64": key64(key)}, headers, members=("deleted",))
    answer = yield from call(cluster, request.once(idempotency_key), timeout)
    return bool(answer.json()["deleted"])


@advised
def increment(
    cluster: Cluster,
    key: Key,
    by: int = 1,
    *,
    ttl: Ttl | None = None,
    with_expiry: bool = False,
    fence: Fence | None = None,
    idempotency_key: str | None = None,
    timeout: Duration | None = None,
) -> Plan[int | Incremented]:
    """Adds to a counter, and returns its new value. A missing key counts as 0.

    With `with_expiry`, returns that value together with the time until the key expires.
    """
    amount = integer_text("by", by)
    query = {"key64": key64(key), "op": "increment", "by": amount, "ttl": ttl_text(ttl)}
    request = Request("POST", "/v1/kv", query, write_headers(None, fence), members=("value",))
    document = (yield from call(cluster, request.once(idempotency_key), timeout)).json()
    value = int(document["value"])
    if not with_expiry:
        return value
    if "expires_in_ms" in document:
        return Incremented(value, timedelta(milliseconds=document["expires_in_ms"]))
    # Below feature level 9, no answer has the time.
    entry = yield from get_changed(cluster, key, timeout)
    if entry is None or entry.create_revision > int(document["revision"]):
        return Incremented(value, timedelta(0))
    return Incremented(value, entry.expires_in)


@advised
def append(
    cluster: Cluster,
    key: Key,
    value: Value,
    *,
    ttl: Ttl | None = None,
    fence: Fence | None = None,
    idempotency_key: str | None = None,
    timeout: Duration | None = None,
) -> Plan[Written]:
    """Adds bytes to the end of a value."""
    query = {"key64": key64(key), "op": "append", "ttl": ttl_text(ttl)}
    headers = write_headers(None, fence)
    request = Request("POST", "/v1/kv", query, headers, value_bytes(value), members=("revision",))
    answer = yield from call(cluster, request.once(idempotency_key), timeout)
    return written_of(answer.json())


def touch(
    cluster: Cluster,
    key: Key,
    ttl: Ttl,
    *,
    record: bool = False,
    if_revision: int | None = None,
    fence: Fence | None = None,
    idempotency_key: str | None = None,
    timeout: Duration | None = None,
) -> Plan[bool | Entry | None]:
    """Starts the time to live of a key again, and returns whether the key exists.

    With `record`, returns the entry, or None if there is no such key.
    """
    query = {"key64": key64(key), "op": "touch", "ttl": ttl_text(ttl)}
    query["record"] = "true" if record else None
    headers = write_headers(if_revision, fence)
    request = Request("POST", "/v1/kv", query, headers, members=("revision",))
    try:
        answer = yield from call(cluster, request.once(idempotency_key), timeout)
    except NotFoundError:
        return None if record else False
    if not record:
        return True
    found = answer.json().get("record")
    # A record lacks a large value, and the answer to a repeated request lacks a long record.
    if found is None or "large" in found:
        return (yield from get_changed(cluster, key, timeout))
    return entry_of(key_text(key), found)


def renew_group(
    cluster: Cluster, name: Key, ttl: Duration, *, timeout: Duration | None = None
) -> Plan[bool]:
    """Creates or renews a TTL group. Returns True if it may be new: write its keys again then."""
    query = {"key64": key64(name), "ttl": duration_text(ttl)}
    if TEST_SCOPE in os.environ:
        groups_of_tests.add(query["key64"])
    # A renewal with an idempotency key is refused when the kept answers fill their space.
    request = Request("PUT", "/v1/ttl-groups", query, changes=True, members=("created",))
    answer = yield from call(cluster, request, timeout)
    return bool(answer.json()["created"]) or answer.follows_loss


def delete_group(
    cluster: Cluster,
    name: Key,
    *,
    idempotency_key: str | None = None,
    timeout: Duration | None = None,
) -> Plan[None]:
    """Deletes a TTL group with all its keys."""
    request = Request("DELETE", "/v1/ttl-groups", {"key64": key64(name)}, members=("deleted",))
    yield from call(cluster, request.once(idempotency_key), timeout)


def scan(
    cluster: Cluster,
    prefix: str = "",
    *,
    start: str | None = None,
    end: str | None = None,
    delimiter: str | None = None,
    keys_only: bool = False,
    reverse: bool = False,
    limit: int | None = None,
    page_size: int | None = None,
    consistency: ListConsistency | None = None,
    timeout: Duration | None = None,
) -> Flow[Entry]:
    """Yields entries in byte order, from `start` to before `end`, and at most `limit` of them.

    `timeout` is for each page. With `consistency="snapshot"`, all pages show one moment, and a slow
    loop may raise the code `snapshot_expired`. With a `delimiter`, the keys of each folder below
    the prefix are one entry with `is_folder`.
    """
    if limit is not None and (not isinstance(limit, int) or limit < 1):
        raise ValueError("the limit must be a whole number of at least 1")
    query = {
        **_range_query(prefix, start, end, delimiter, consistency),
        "keys_only": "true" if keys_only else None,
        "reverse": "true" if reverse else None,
    }
    pages = Pages(cluster, query, page_size, timeout, limit)
    while pages.has_more:
        items = yield from pages.read()
        if entries := [entry_of(key_of(item), item) for item in items]:
            yield Emit(entries[0], entries[1:])


def count(
    cluster: Cluster,
    prefix: str = "",
    *,
    start: str | None = None,
    end: str | None = None,
    delimiter: str | None = None,
    consistency: ListConsistency | None = None,
    timeout: Duration | None = None,
) -> Plan[int]:
    """Returns the number of entries that `list` would yield. `timeout` is for each request."""
    query = _range_query(prefix, start, end, delimiter, consistency)
    return (yield from _add_up(cluster, query, timeout)).count


def sizes(
    cluster: Cluster,
    prefix: str = "",
    *,
    start: str | None = None,
    end: str | None = None,
    delimiter: str | None = None,
    consistency: ListConsistency | None = None,
    timeout: Duration | None = None,
) -> Plan[Sizes]:
    """Adds up the sizes of keys and values, also for each folder if there is a `delimiter`."""
    query = _range_query(prefix, start, end, delimiter, consistency)
    return (yield from _add_up(cluster, {**query, "sizes": "true"}, timeout))


def _range_query(
    prefix: str, start: str | None, end: str | None, delimiter: str | None, consistency: str | None
) -> dict[str, str | None]:
    level = consistency_text(consistency, ListConsistency)
    bounds = {"prefix": prefix or None, "start": start, "end": end}
    return {**bounds, "delimiter": delimiter, "consistency": level}


def _add_up(cluster: Cluster, given: Document, timeout: Duration | None) -> Plan[Sizes]:
    query = {**given, "count": "true"}
    total = Sizes()
    while True:
        request = Request("GET", "/v1/kv", query, members=("count",))
        page = (yield from call(cluster, request, timeout)).json()
        parts = [
            (total.folders.setdefault(key_of(it), Sizes()), it) for it in page.get("prefixes", ())
        ]
        for whole, part in (total, page), *parts:
            whole.count += part["count"]
            whole.size += part.get("size_bytes", 0)
        if not page["more"]:
            return total
        query["cursor"] = page["next_cursor"]
