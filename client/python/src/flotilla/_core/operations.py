"""The operations and comparisons of batches and transactions, and their results."""

from dataclasses import KW_ONLY, dataclass
from datetime import datetime
from typing import Literal, TypeAlias

from .errors import OutcomeUnknownError
from .values import (
    Document,
    Duration,
    Entry,
    Key,
    Ttl,
    Value,
    Written,
    duration_text,
    entry_of,
    integer_text,
    key64,
    key_text,
    time_text,
    ttl_text,
    type_of,
    value_json,
    written_of,
)


@dataclass(frozen=True)
class Get:
    """Its result is an `Entry`, or None."""

    key: Key


@dataclass(frozen=True)
class Put:
    """Its result is a `Written`. With `if_revision=0`, the key must not exist."""

    key: Key
    value: Value
    _: KW_ONLY
    ttl: Ttl | None = None
    delay: Duration | None = None
    content_type: str | None = None
    if_revision: int | None = None
    at: datetime | None = None


@dataclass(frozen=True)
class Delete:
    """Its result is whether the key has existed."""

    key: Key
    _: KW_ONLY
    if_revision: int | None = None


@dataclass(frozen=True)
class Increment:
    """Its result is the new number."""

    key: Key
    by: int = 1
    _: KW_ONLY
    ttl: Ttl | None = None


@dataclass(frozen=True)
class Append:
    """Its result is a `Written`."""

    key: Key
    value: Value
    _: KW_ONLY
    ttl: Ttl | None = None


@dataclass(frozen=True)
class Touch:
    """Its result is whether the key exists. With `record`, it is an `Entry`, or None."""

    key: Key
    ttl: Ttl
    _: KW_ONLY
    record: bool = False
    if_revision: int | None = None


@dataclass(frozen=True)
class Compare:
    """A condition of a transaction, such as `Compare("stock", "number", ">=", 3)`."""

    key: Key
    target: Literal["exists", "value", "number", "revision", "create_revision", "version"]
    op: Literal["=", "!=", "<", "<=", ">", ">="]
    value: Value | int


Operation: TypeAlias = Get | Put | Delete | Increment | Append | Touch
Result: TypeAlias = Entry | Written | bool | int | None


@dataclass(frozen=True)
class TxnResult:
    """The answer to a transaction. `results` belong to the list of operations that has run."""

    succeeded: bool
    revision: int
    results: list[Result]

    def __bool__(self) -> bool:
        return self.succeeded


def operation_json(operation: Operation) -> Document:
    if not isinstance(operation, Operation):
        raise TypeError(f"{operation!r} is not an operation")
    json: dict[str, object] = {"key64": key64(operation.key)}
    match operation:
        case Get():
            json["op"] = "get"
        case Delete():
            json["op"] = "delete"
        case Increment():
            json.update(op="increment", by=integer_text("by", operation.by))
        case Append():
            json.update(value_json(operation.value), op="append")
        case Touch():
            json.update(op="touch", record=operation.record)
        case Put():
            content_type = type_of(operation.value, operation.content_type)
            json.update(value_json(operation.value), op="put", content_type=content_type)
    if isinstance(operation, Put | Increment | Append | Touch) and operation.ttl is not None:
        json["ttl"] = ttl_text(operation.ttl)
    if isinstance(operation, Put) and operation.delay is not None:
        json["delay"] = duration_text(operation.delay)
    if isinstance(operation, Put) and operation.at is not None:
        json["at"] = time_text(operation.at)
    if isinstance(operation, Put | Delete | Touch) and operation.if_revision is not None:
        if operation.if_revision:
            json["if_match"] = integer_text("if_revision", operation.if_revision)
        else:
            json["if_none_match"] = "*"
    return json


def compare_json(compare: Compare) -> Document:
    json = {"key64": key64(compare.key), "target": compare.target}
    value = compare.value
    if isinstance(value, int):
        member: Document = {"value": value if isinstance(value, bool) else str(value)}
    else:
        member = value_json(value)
    return {**json, "op": compare.op, **member}


def result_of(operation: Operation, document: Document) -> Result:
    match operation:
        case Touch(record=False):
            return bool(document.get("touched"))
        case Get() | Touch():
            if document.get("record_omitted"):
                message = "the request was applied, but a value was lost with its first answer"
                raise OutcomeUnknownError(message, "answer_lost", document)
            record = document.get("record")
            return None if record is None else entry_of(key_text(operation.key), record)
        case Delete():
            return bool(document["deleted"])
        case Increment():
            return int(document["value"])
        case Put() | Append():
            return written_of(document)
