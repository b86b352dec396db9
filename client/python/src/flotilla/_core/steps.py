"""What the core asks of a driver.

Each call is a generator, a plan. It yields steps, and a driver carries them out, blocking or with
asyncio, and sends back their results. So every rule exists once for both clients.
"""

import json
from collections.abc import Callable, Generator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Generic, Protocol, TypeAlias, TypeVar

from .errors import Failure
from .values import Document

T_co = TypeVar("T_co", covariant=True)
T = TypeVar("T")


class Upload(Protocol):
    """A body that the driver reads piece by piece. It describes the latest attempt."""

    has_begun: bool
    is_complete: bool
    #: Whether a source without bytes raises an error, because it may wrap a used one.
    refuses_empty: bool

    @property
    def can_repeat(self) -> bool: ...
    @property
    def sha256(self) -> str: ...


@dataclass(frozen=True)
class Send:
    """Sends a request. The result is an `Answer` with any status, or a `Failure`."""

    method: str
    url: str
    headers: Mapping[str, str]
    body: bytes | Upload | None
    #: Seconds for which the node may be silent.
    silence: float
    #: The end of the call on the monotonic clock.
    deadline: float
    #: Leaves the body of a successful answer to `Read`, and closes the plan's earlier stream.
    stream: bool = False
    #: Passes the calls that wait for their turn in the client.
    urgent: bool = False
    #: Whether the node may hold the request until a lock or a job is free.
    waits: bool = False
    #: Gives something back, and so is sent even after the client was closed.
    cleanup: bool = False
    #: Returns the step anew after a wait for a turn, with the node and the time that apply then.
    again: Callable[[], "Send"] | None = None
    #: May travel in one request with concurrent ones.
    combines: bool = False
    #: The token, if it has been read already.
    token: str | None = None
    #: Gets the head of the answer with each piece of its body, as soon as that arrives.
    on_piece: Callable[["Answer", bytes], None] | None = None


@dataclass(frozen=True)
class Read:
    """Reads the stream. The result is bytes, a `Failure` at its end, or None after `seconds`.

    A watch in a shared stream gets a list of its events in place of bytes.
    """

    seconds: float


@dataclass(frozen=True)
class Sleep:
    seconds: float
    #: Lies between cleanup requests, so closing the client does not shorten it.
    cleanup: bool = False


@dataclass(frozen=True)
class Detach:
    """Starts a plan in a thread for which nobody waits."""

    plan: "Plan[None]"


@dataclass(frozen=True)
class Emit(Generic[T_co]):
    """Hands an item to the loop of the program, and then those in `rest`."""

    item: T_co
    rest: Sequence[T_co] = ()


@dataclass
class Answer:
    status: int
    #: The names are in lower case.
    headers: Mapping[str, str]
    body: bytes
    #: Whether an earlier attempt of the call may have been applied.
    follows_loss: bool = False
    #: Whether the status is 401, and the client has another token by now.
    has_new_token: bool = False

    @property
    def is_of_closed_cluster(self) -> bool:
        """Whether another cluster takes over from the one that has answered."""
        return self.headers.get("flotilla-closed") == "true"

    def json(self) -> Document:
        document = json.loads(self.body)
        if not isinstance(document, dict):
            raise ValueError("the answer is not a JSON object")
        return document


Step: TypeAlias = Send | Read | Sleep | Detach
Outcome: TypeAlias = Answer | Failure | bytes | list[dict[str, str]] | None
#: A call with one result.
Plan: TypeAlias = Generator[Step, Any, T]
#: A call with many results.
Flow: TypeAlias = Generator[Step | Emit[T], Any, None]
