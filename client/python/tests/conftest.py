import asyncio
import contextlib
import inspect
import json
import os
import socket
import uuid

import pytest
from support import PATIENCE, Proxy, urls

import flotilla


@pytest.fixture(autouse=True)
def environment(monkeypatch, tmp_path):
    """Keeps the tests away from the clusters and contexts of whoever runs them."""
    for name in [name for name in os.environ if name.startswith("FLOTILLA_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("FLOTILLA_CONTEXTS", str(tmp_path / "contexts.json"))
    monkeypatch.setenv("FLOTILLA_ENDPOINTS", ",".join(urls()))


class Awaited:
    """Makes an object of the asyncio client block, so that one test serves both clients."""

    def __init__(self, inner, runner):
        self._inner = inner
        self._runner = runner

    def _wrap(self, value):
        if inspect.isawaitable(value):

            async def wait(awaitable=value):
                return await awaitable

            value = self._runner.run(wait())
        is_async = hasattr(value, "__aenter__") or hasattr(value, "__aiter__")
        if is_async or isinstance(value, flotilla.AsyncLock | asyncio.Event):
            return Awaited(value, self._runner)
        return value

    def __getattr__(self, name):
        value = getattr(self._inner, name)
        if inspect.ismethod(value) or inspect.iscoroutinefunction(value):
            return lambda *args, **kwargs: self._wrap(value(*args, **kwargs))
        return self._wrap(value)

    def __enter__(self):
        return self._wrap(self._inner.__aenter__())

    def __exit__(self, *error):
        return self._wrap(self._inner.__aexit__(*error))

    def __iter__(self):
        return self

    def __next__(self):
        try:
            return self._wrap(anext(aiter(self._inner)))
        except StopAsyncIteration:
            raise StopIteration from None


@pytest.fixture(params=["blocking", "asyncio"])
def connect(request):
    """Creates clients of one kind, and closes them after the test."""
    with asyncio.Runner() as runner, contextlib.ExitStack() as stack:

        def create(*args, **kwargs):
            if request.param == "blocking":
                return stack.enter_context(flotilla.Client(*args, **kwargs))
            return stack.enter_context(Awaited(flotilla.AsyncClient(*args, **kwargs), runner))

        yield create


@pytest.fixture(params=["blocking", "asyncio"])
def kind(request):
    return request.param


@pytest.fixture
def observer():
    with flotilla.Client(timeout=PATIENCE) as client:
        yield client


@pytest.fixture
def client(connect):
    return connect(timeout=30)


@pytest.fixture
def key():
    """A name that no other test uses. Names that begin with it share a shard."""
    return f"{{{uuid.uuid4().hex}}}"


@pytest.fixture
def secure():
    """The settings for a node that demands TLS and a token."""
    return json.loads(os.environ["TEST_SECURE"])


@pytest.fixture
def proxy():
    with contextlib.closing(Proxy(urls()[0])) as started:
        yield started


@pytest.fixture
def refusing():
    """An address that refuses connections."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reserved.getsockname()[1]}"


@pytest.fixture
def silent():
    """An address that accepts connections and never answers, like a frozen node."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"127.0.0.1:{listener.getsockname()[1]}"
