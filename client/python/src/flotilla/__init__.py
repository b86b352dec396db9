"""Client for Flotilla, a replicated key-value store: `Client` blocks, `AsyncClient` does not."""

from ._async_client import AsyncClient, AsyncDownload, AsyncJob, AsyncLock
from ._client import Client, Download, Job, Lock
from ._core.errors import (
    ConditionFailedError,
    FlotillaError,
    LockedError,
    LockLostError,
    NotDoneError,
    NotFoundError,
    OutcomeUnknownError,
    QueueEmptyError,
)
from ._core.operations import (
    Append,
    Compare,
    Delete,
    Get,
    Increment,
    Operation,
    Put,
    Touch,
    TxnResult,
)
from ._core.queues import JobInfo, QueueCounts
from ._core.values import Entry, Event, Holder, Incremented, Sizes, Written

__all__ = [
    "Append",
    "AsyncClient",
    "AsyncDownload",
    "AsyncJob",
    "AsyncLock",
    "Client",
    "Compare",
    "ConditionFailedError",
    "Delete",
    "Download",
    "Entry",
    "Event",
    "FlotillaError",
    "Get",
    "Holder",
    "Increment",
    "Incremented",
    "Job",
    "JobInfo",
    "Lock",
    "LockLostError",
    "LockedError",
    "NotDoneError",
    "NotFoundError",
    "Operation",
    "OutcomeUnknownError",
    "Put",
    "QueueCounts",
    "QueueEmptyError",
    "Sizes",
    "Touch",
    "TxnResult",
    "Written",
]
