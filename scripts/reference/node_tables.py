"""Generates the references of settings, errors, warning codes, limits and metrics."""

import re
from collections.abc import Iterator
from dataclasses import fields
from typing import Any

from kvraft.api.common import errors as api_errors
from kvraft.api.common.limits import ServiceLimits
from kvraft.config.table import SETTINGS, Setting
from kvraft.core.format import limits as core_limits
from kvraft.core.format.commands import Reason
from kvraft.core.format.versions import NEWEST_VERSION
from kvraft.frontends.http import calls as http_calls
from kvraft.frontends.http import metrics as http_metrics
from kvraft.frontends.http.connection import HttpLimits
from kvraft.problems import Code
from kvraft.replica.limits import ReplicaLimits
from kvraft_client._config import credential
from kvraft_client._config.variables import VARIABLES
from kvraft_client._results.cluster import ClientWarningCode
from kvraft_client.errors import Failure, Outcome, error_for
from scripts.reference.grpc_api import error_info
from scripts.reference.markdown import code, line, prose, table
from scripts.reference.remedies import REMEDIES
from scripts.reference.source import definition, member_docstring


def settings() -> Iterator[str]:
    """Yield the blocks of the settings page."""
    yield "# Settings"
    yield "## Node settings"
    yield (
        "`kvraft serve` reads settings from command-line flags, environment variables and the TOML "
        "file given with `--config`. A flag overrides an environment variable, and an environment "
        "variable overrides the file. An empty variable is refused if the file has its setting."
    )
    header = ["Flag", "Variable and TOML key", "Description", "Default"]
    yield table(header, map(_setting_row, SETTINGS.values()))
    yield "## Client variables"
    yield "The command line and the framework integrations read these environment variables."
    variables = {"endpoints": "KVRAFT_ENDPOINTS", **VARIABLES}
    variables |= {**credential.VARIABLES, "allow_cleartext": credential.CLEARTEXT_VARIABLE}
    flags = {name: code(f"--{name.replace('_', '-')}") for name in variables}
    flags |= {"token": "none", "password": "none"}  # a process list would show the secret
    rows = ([code(each), flags[name], code(name)] for name, each in variables.items())
    yield table(["Variable", "Flag", "Argument of [Client](python.md#client)"], rows)


def _setting_row(setting: Setting) -> list[str]:
    flag = f"{setting.flag} {setting.type.argument.get('metavar', '')}".strip()
    names = f"{code(setting.variable)}, {code(setting.name)}"
    default = code(setting.default or "") or line(setting.fallback)
    return [code(flag), names, line(setting.description), default]


def errors() -> Iterator[str]:
    """Yield the blocks of the errors page."""
    info = error_info()
    items = re.findall(r"^- ([A-Z_]+): (.*(?:\n  .*)*)", info["reason"], re.MULTILINE)
    descriptions = dict(items)
    yield "# Errors"
    yield (
        "Every error has a reason and an outcome. The outcome `NOT_APPLIED` means that the request "
        "changed nothing. The outcome `UNKNOWN` means that the request may have been applied: the "
        "Python client then raises `OutcomeUnknown`, and the HTTP status is "
        f"{http_calls.UNKNOWN_STATUS}. [Guarantees](../guarantees.md#errors) explains how to "
        "handle both outcomes, and the [Python API](python.md) describes each exception."
    )
    transient = ", ".join(code(each.value) for each in sorted(http_calls.TRANSIENT))
    yield (
        "Over gRPC, `NOT_APPLIED` describes one attempt, and in the Python client all attempts of "
        "a call. A proxy may have repeated an HTTP write with an `Idempotency-Key`. For such a "
        f"write, these reasons have the outcome `UNKNOWN`, and keep their status: {transient}."
    )
    yield "## Reasons"
    header = ["Reason", "Description", "gRPC status", "HTTP status", "Python exception"]
    yield table(header, (_error_row(each, descriptions[each]) for each in sorted(Reason)))
    yield "## Metadata"
    yield "A gRPC error carries one `ErrorInfo` message with the reason and a metadata map."
    yield prose(info["metadata"])


def _error_row(reason: Reason, description: str) -> list[str]:
    status = api_errors.STATUS[reason]
    http_status = http_calls.STATUS.get(reason) or http_calls.STATUS_OF_CODE[status]
    outcome = Outcome.NOT_APPLIED
    if reason in (Reason.UNKNOWN_RESULT, Reason.SESSION_EXPIRED):
        http_status, outcome = http_calls.UNKNOWN_STATUS, Outcome.UNKNOWN
    failure = Failure(code=status.name, reason=reason.value, message="", endpoint="", sent=True)
    exception = type(error_for(failure, outcome)).__name__
    link = f"[{exception}](python.md#{exception.lower()})"
    return [code(reason.value), line(description), code(status.name), str(http_status), link]


def warnings() -> Iterator[str]:
    """Yield the blocks of the warning codes page."""
    yield "# Warning codes"
    yield (
        "Nodes report warnings in `kvraft status -o json`, in the API and in the metrics. Each "
        "warning has a code, machine-readable fields and a message. Codes and fields are stable "
        "across releases, but the wording of messages may change. "
        "The advice is part of the message; where a code has no remedy, follow its advice. "
        "[Troubleshooting](../troubleshooting.md) starts from symptoms instead."
    )
    yield (
        "In the table below, a placeholder such as `{node}` stands for the warning's field of the "
        "same name. The exception is `{detail}`, which stands for free text and is not a field."
    )
    rows = (
        [
            code(each.name),
            line(member_docstring(Code, each.name)),
            line(each.fact),
            line(each.advice),
            REMEDIES.get(each, ""),
        ]
        for each in sorted(Code, key=lambda each: each.name)
    )
    yield table(["Code", "Condition", "Message", "Advice", "Remedy"], rows)
    yield "The Python client and `kvraft status` add these warnings, with the field `endpoint`."
    rows = (
        [code(each), line(member_docstring(type(each), each)), REMEDIES[each]]
        for each in ClientWarningCode
    )
    yield table(["Code", "Condition", "Remedy"], rows)


def limits() -> Iterator[str]:
    """Yield the blocks of the limits page."""
    yield "# Limits"
    yield (
        "Limits whose names end in `_ms` are in milliseconds, and those ending in `_s` are in "
        "seconds. If a table below shows an allowed range for a limit, you can change that limit "
        "with `kvraft limits set` while the cluster is running. See "
        "[Configuring nodes](../nodes.md#limits)."
    )
    yield "## Requests"
    yield "These limits are fixed. The store's size limit is `state_bytes` in the next section."
    fixed = [it for it in _limit_rows(core_limits.RequestLimits()) if "state_bytes" not in it[0]]
    depth = [code("JSON_DEPTH"), str(core_limits.JSON_DEPTH)]
    depth.append(line(definition("kvraft.core.format.limits.JSON_DEPTH").docstring.value))
    yield table(["Limit", "Value", "Description"], [*fixed, depth])
    yield "## Replicated state"
    ranges = {
        code(name): " to ".join(_amount(name, each) for each in bounds)
        for name, bounds in core_limits.CHANGEABLE.items()
    }
    rows = _limit_rows(core_limits.default_limits(NEWEST_VERSION))
    yield table(
        ["Limit", "Default", "Allowed range", "Description"],
        ([name, value, ranges.get(name, "fixed"), text] for name, value, text in rows),
    )
    for title, kind in ("node", ReplicaLimits), ("API", ServiceLimits), ("HTTP", HttpLimits):
        yield f"## Internal limits: {title}"
        yield table(["Limit", "Value", "Description"], _limit_rows(kind()))


def _limit_rows(limits: Any) -> Iterator[list[str]]:
    for field in fields(limits):
        description = line(member_docstring(type(limits), field.name))
        yield [code(field.name), _amount(field.name, getattr(limits, field.name)), description]


def _amount(name: str, value: float | None) -> str:
    if value is None:
        return "unlimited"
    if name.endswith("bytes"):
        for unit, size in ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10):
            if value >= size and 2 * value % size == 0:
                return f"{value / size:,g} {unit}"
    return f"{value:,}"


def metrics() -> Iterator[str]:
    """Yield the blocks of the metrics page."""
    yield "# Metrics"
    yield (
        "Each node serves these Prometheus metrics at `/metrics`. "
        "[Monitoring](../monitoring.md) explains the setup and the alerts."
    )
    for title, group in http_metrics.TABLE.items():
        yield f"## {title}"
        rows = (
            [
                code(http_metrics.PREFIX + each.name),
                each.kind.value,
                ", ".join(map(code, each.labels)),
                line(each.help),
            ]
            for each in group
        )
        yield table(["Metric", "Type", "Labels", "Description"], rows)
