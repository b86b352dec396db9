"""Keys, values, durations and results, and their forms in the HTTP API."""

import base64
import math
import operator
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any, Literal, Protocol, TypeAlias, get_args
from urllib.parse import quote

from . import json_values
from .errors import NotDoneError
from .runtime import warn

#: Bytes that are not UTF-8 appear in a `str` as surrogates, as they do in names of files.
Key: TypeAlias = str | bytes
Value: TypeAlias = str | bytes
#: A number is in seconds.
Duration: TypeAlias = timedelta | float
#: Text goes to the node as it is: `keep`, `none`, `new:60s`, `group:NAME`.
Ttl: TypeAlias = Duration | str
Consistency: TypeAlias = Literal["linearizable", "lease", "session", "stale"]
#: With `snapshot`, all pages of a list show one moment.
ListConsistency: TypeAlias = Literal[Consistency, "snapshot"]
Document: TypeAlias = Mapping[str, Any]

SEVERAL_KEYS = "for several keys, use batch, as in batch([Get(key) for key in keys])"


class Fence(Protocol):
    """A lock or a job. The cluster refuses a write with a fence that is no longer held."""

    @property
    def name(self) -> str: ...
    @property
    def token(self) -> int: ...


@dataclass(frozen=True)
class Entry:
    """A key with its value and properties."""

    key: str
    revision: int
    create_revision: int
    version: int
    content_type: str
    expires_in: timedelta | None
    #: In bytes. None for an ordinary value in a list with `keys_only`.
    size: int | None
    #: In hexadecimal. Only large values have it.
    sha256: str | None
    _value: bytes | None = field(repr=False)
    #: True for a folder in a list with a `delimiter`. It has a key, but no value and no revision.
    is_folder: bool = False

    @property
    def value(self) -> bytes:
        """The bytes. Raises if the answer had none, as for a large value in a list."""
        if self._value is None:
            message = f"the value of {self.key!r} is not loaded: use get or download"
            raise NotDoneError(message, "value_not_loaded")
        return self._value

    @property
    def text(self) -> str:
        """The value as UTF-8."""
        return self.value.decode()

    def json(self, **options: Any) -> Any:
        """Parses the value, with the options of `json.loads`. Raises if that loses something."""
        return json_values.parse(self.value, options)


@dataclass
class Sizes:
    """A number of keys, and the size of these keys and their values in bytes."""

    count: int = 0
    size: int = 0
    #: The part of each folder, in the order of their keys.
    folders: dict[str, "Sizes"] = field(default_factory=dict)


@dataclass(frozen=True)
class Written:
    """The result of a put or an append."""

    revision: int
    created: bool


@dataclass(frozen=True)
class Incremented:
    """The result of an increment with `with_expiry`."""

    value: int
    #: None if the key does not expire.
    expires_in: timedelta | None


@dataclass(frozen=True)
class Event:
    """What a watch reports. After `reset`, forget your copy: the state follows, then `synced`."""

    kind: Literal["put", "delete", "expire", "synced", "reset"]
    #: Pass it as `after` to continue from here in a later watch.
    position: str
    #: Empty and 0 for `synced` and `reset`.
    key: str = ""
    revision: int = 0
    #: Only for `put`.
    entry: Entry | None = None
    transaction_id: str | None = None
    #: With `previous=True`: the entry before the change, if the key existed.
    previous: Entry | None = None


@dataclass(frozen=True)
class Holder:
    """The program that holds a lock."""

    owner: str
    token: int
    value: bytes


def seconds(duration: Duration) -> float:
    result = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if not isinstance(result, int | float):
        raise TypeError(f"a duration is a timedelta or a number of seconds, not {duration!r}")
    if not result >= 0:
        raise ValueError(f"a duration must be 0 or more, not {duration!r}")
    return result


def duration_text(duration: Duration) -> str:
    if math.isinf(result := seconds(duration)):
        raise ValueError("this duration must be finite")
    return f"{math.ceil(round(result * 1000, 3))}ms"


def consistency_text(consistency: str | None, allowed: object = Consistency) -> str | None:
    *levels, last = get_args(allowed)
    if consistency not in (None, *levels, last):
        raise ValueError(f"the consistency is {', '.join(levels)} or {last}, not {consistency!r}")
    return consistency


def time_text(at: datetime | None) -> str | None:
    if at is None:
        return None
    if not isinstance(at, datetime):
        raise TypeError(f"at is a datetime, not {type(at).__name__}")
    if at.utcoffset() is None:
        raise ValueError("at needs a time zone; astimezone() adds the local one")
    return at.astimezone(UTC).isoformat()


def ttl_text(ttl: Ttl | None) -> str | None:
    return ttl if ttl is None or isinstance(ttl, str) else duration_text(ttl)


def key_bytes(key: Key) -> bytes:
    if isinstance(key, str):
        return key.encode(errors="surrogateescape")
    if isinstance(key, bytes):
        return key
    advice = f"; {SEVERAL_KEYS}" if isinstance(key, Iterable) else ""
    raise TypeError(f"a key is str or bytes, not {type(key).__name__}{advice}")


def key_text(key: Key) -> str:
    return key_bytes(key).decode(errors="surrogateescape")


def key64(key: Key) -> str:
    return base64.urlsafe_b64encode(key_bytes(key)).decode().rstrip("=")


def value_bytes(value: Value) -> bytes:
    if isinstance(value, str):
        return value.encode()
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    raise TypeError(f"a value is str or bytes, not {type(value).__name__}")


def type_of(value: object, content_type: str | None) -> str:
    usual = "text/plain; charset=utf-8" if isinstance(value, str) else "application/octet-stream"
    if content_type == "":
        warn(f"an empty content_type is ignored: the value gets {usual}")
    return content_type or usual


def value_json(value: Value) -> Document:
    data = value_bytes(value)
    if isinstance(value, str):
        return {"value": value}
    return {"value": base64.b64encode(data).decode(), "encoding": "base64"}


def integer_text(name: str, number: int) -> str:
    """Refuses a float even if it is whole, because it may have lost digits."""
    try:
        return f"{operator.index(number):d}"
    except TypeError:
        raise TypeError(f"{name} must be an int, not {type(number).__name__} {number!r}") from None


def write_headers(if_revision: int | None, fence: Fence | None) -> dict[str, str]:
    headers = {}
    if if_revision == 0:
        headers["if-none-match"] = "*"
    elif if_revision is not None:
        revision = integer_text("if_revision", if_revision)
        headers["if-match"] = f'"{revision}"'
    if fence is not None:
        getattr(fence, "_check_process", bool)()  # A program may have fences of its own.
        headers["flotilla-fence"] = f"{quote(key_bytes(fence.name), safe='')}={fence.token:d}"
    return headers


def key_of(document: Document) -> str:
    if "key64" in document:
        return key_text(base64.urlsafe_b64decode(document["key64"] + "=="))
    return str(document["key"])


def value_of(document: Document) -> bytes | None:
    value: str | None = document.get("value")
    if value is None:
        return None
    return base64.b64decode(value) if document.get("encoding") == "base64" else value.encode()


def written_of(document: Document) -> Written:
    return Written(int(document["revision"]), document["created"])


def entry_of(key: str, record: Document) -> Entry:
    if "is_folder" in record:
        return Entry(key, 0, 0, 0, "", None, None, None, None, is_folder=True)
    value, large = value_of(record), record.get("large") or {}
    expires_ms = record.get("expires_in_ms", record.get("ttl_ms"))
    return Entry(
        key,
        int(record["revision"]),
        int(record["create_revision"]),
        int(record["version"]),
        record["content_type"],
        None if expires_ms is None else timedelta(milliseconds=expires_ms),
        large.get("size_bytes") if value is None else len(value),
        large.get("sha256"),
        value,
    )


def entry_of_headers(key: Key, headers: Mapping[str, str], value: bytes | None) -> Entry:
    expires_ms, size = headers.get("flotilla-expires-in-ms"), headers.get("content-length")
    digest = headers.get("repr-digest", "").partition("sha-256=:")[2].partition(":")[0]
    return Entry(
        key_text(key),
        int(headers["flotilla-revision"]),
        int(headers["flotilla-create-revision"]),
        int(headers["flotilla-version"]),
        headers.get("content-type", ""),
        None if expires_ms is None else timedelta(milliseconds=int(expires_ms)),
        len(value) if value is not None else None if size is None else int(size),
        base64.b64decode(digest).hex() or None,
        value,
    )
