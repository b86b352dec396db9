"""Rate limits and replaced tokens, against a node that demands a token."""

import io
import os
import ssl
import uuid
from pathlib import Path

import httpx
import pytest
from support import PATIENCE

import flotilla

GRANT = {"prefix": "", "permissions": ["read", "write"]}


@pytest.fixture
def manage(secure):
    """Creates a user. Yields a function that sends the administrator's requests about it."""
    token = Path(secure["token"][1:]).read_text()
    api = f"https://{secure['endpoints']}/v1"
    url = f"{api}/users/u{uuid.uuid4().hex}"
    verify = ssl.create_default_context(cafile=secure["ca"])
    headers = {"authorization": f"Bearer {token}"}
    with httpx.Client(verify=verify, headers=headers, timeout=PATIENCE, trust_env=False) as http:

        def send(method, path, document=None):
            return http.request(method, url + path, json=document).raise_for_status()

        http.put(f"{api}/roles/all", json={"grants": [GRANT]}).raise_for_status()
        send("PUT", "", {"roles": ["all"]})
        yield send


def test_calls_wait_for_the_limit_of_their_user(connect, secure, manage, key):
    token = manage("POST", "/tokens", {}).json()["token"]
    client = connect(secure["endpoints"], ca=secure["ca"], token=token, timeout=PATIENCE)
    manage("PUT", "/limit", {"bytes": 100_000})
    for count in 1, 2:
        client.put(key, b"x" * 120_000)
        assert client.increment(f"{key}count") == count

    manage("PUT", "/limit", {"bytes": 1000})
    client.put(key, b"x" * 500_000)
    with pytest.raises(flotilla.NotDoneError) as raised:
        client.increment(f"{key}count")
    assert raised.value.code == "rate_limited"
    manage("DELETE", "/limit")
    assert client.increment(f"{key}count") == 3


def test_an_upload_that_outlasts_its_token_begins_again(connect, secure, manage, key):
    tokens = [manage("POST", "/tokens", {}).json() for _ in range(2)]
    value = os.urandom(4 << 20)

    class File(io.BytesIO):
        def read(self, size=-1):
            if self.tell() > len(value) / 2 and len(tokens) == 2:
                manage("DELETE", f"/tokens/{tokens.pop(0)['id']}")
            return super().read(size)

    client = connect(secure["endpoints"], ca=secure["ca"], token=lambda: tokens[0]["token"])
    client.upload(key, File(value), timeout=PATIENCE)
    assert len(tokens) == 1
    assert client.get(key).value == value
