"""The types of the methods whose result depends on an option. A wrapper would lose overloads."""

from typing import Literal, Protocol, TypedDict, TypeVar, Unpack, overload

from .values import Duration, Fence, Key, Ttl

Plain_co = TypeVar("Plain_co", covariant=True)
Full_co = TypeVar("Full_co", covariant=True)


class _Options(TypedDict, total=False):
    fence: Fence | None
    idempotency_key: str | None
    timeout: Duration | None


class _Increment(_Options, total=False):
    ttl: Ttl | None


class _Touch(_Options, total=False):
    if_revision: int | None


class IncrementMethod(Protocol[Plain_co, Full_co]):
    @overload
    def __call__(
        self, key: Key, by: int = 1, *, with_expiry: Literal[True], **options: Unpack[_Increment]
    ) -> Full_co: ...
    @overload
    def __call__(self, key: Key, by: int = 1, **options: Unpack[_Increment]) -> Plain_co: ...


class TouchMethod(Protocol[Plain_co, Full_co]):
    @overload
    def __call__(
        self, key: Key, ttl: Ttl, *, record: Literal[True], **options: Unpack[_Touch]
    ) -> Full_co: ...
    @overload
    def __call__(self, key: Key, ttl: Ttl, **options: Unpack[_Touch]) -> Plain_co: ...
