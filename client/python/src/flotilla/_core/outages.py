"""Tells transient errors from permanent ones for long-running loops, and logs the former."""

import logging

from .calls import Cluster
from .errors import FlotillaError
from .runtime import monotonic, rng
from .steps import Plan, Sleep

logger = logging.getLogger("flotilla")

#: Only a change of the program or of its rights helps after these. All other codes can pass.
_PERMANENT_CODES = frozenset(
    [
        "bad_key",
        "bad_request",
        "body_too_large",
        "closed",
        "forbidden",
        "foreign_origin",
        "forked",
        "headers_too_large",
        "key_too_long",
        "method_not_allowed",
        "no_such_namespace",
        "no_such_route",
        "unknown_host",
        "unknown_parameter",
        "unsupported_media_type",
        "value_too_large",
    ]
)
_PAUSE_MIN = 0.1
_PAUSE_MAX = 2.0
_REPORT_GAP = 60.0


def is_transient(cluster: Cluster, code: str) -> bool:
    """Returns whether a request that has failed with this code may succeed later."""
    if code == "unauthenticated":
        # The issuer of the tokens may be away.
        return cluster.was_accepted and not cluster.has_fixed_token
    if code in ("unreachable", "timeout", "tls"):
        # Before the first answer, these mean a wrong address or certificate.
        return cluster.has_answered
    return code not in _PERMANENT_CODES


class Outages:
    """The errors that one loop has waited out. `subject` names the loop in the log."""

    def __init__(self, cluster: Cluster, subject: str):
        self._cluster = cluster
        self._subject = subject
        self._pause = _PAUSE_MIN
        self._reported: dict[str, float] = {}

    def wait_out(self, error: FlotillaError) -> Plan[None]:
        """Logs an error, and pauses. Raises the error if it is permanent."""
        if not is_transient(self._cluster, error.code):
            raise error
        now = monotonic()
        recent = {code: at for code, at in self._reported.items() if now - at < _REPORT_GAP}
        if error.code not in recent:
            self._reported = {**recent, error.code: now}
            logger.warning("%s waits and tries again: %s (%s)", self._subject, error, error.code)
        pause = self._pause
        self._pause = min(2 * pause, _PAUSE_MAX)
        yield Sleep(pause * rng.uniform(0.5, 1))

    def end(self) -> None:
        """Records a success, so that the next pause is short again."""
        self._pause = _PAUSE_MIN
