"""What members tell each other about access control, and the settings that concern it."""

import pytest

from kvraft.config import load
from kvraft.config.values import ConfigError
from kvraft.core.checks.rights import NO_CREDENTIAL, AccessDenial
from kvraft.core.format.access_commands import Grant, Verb
from kvraft.core.format.commands import Reason
from kvraft.core.format.layouts import CodecError
from kvraft.core.format.results import DeleteResult, Refused
from kvraft.replica.access.mode_switch import closing_refusal, obstacles
from kvraft.replica.outcomes import Answer
from kvraft.replica.peer_messages import Enforcing, ForwardReply, Report, decode, encode

pytestmark = pytest.mark.tier("slow")

LACKING = AccessDenial(Refused(Reason.PERMISSION_DENIED, "no"), Grant(Verb.WRITE, b"a", None))


@pytest.mark.parametrize(
    "message",
    [
        Report(is_peer_port_open=True),
        Enforcing(7, is_required=True),
        ForwardReply(1, Answer(DeleteResult(1), 2, 3, LACKING)),
        ForwardReply(1, Answer(NO_CREDENTIAL.refused, 2, 3, NO_CREDENTIAL)),
    ],
)
def test_a_message_survives_its_encoding_but_not_a_truncation(message):
    data = encode(message)
    assert decode(data) == message
    for size in range(len(data)):
        with pytest.raises(CodecError):
            decode(data[:size])


@pytest.mark.parametrize(
    ("reports", "reason"),
    [
        ({"a": False, "b": False, "gone": True}, None),
        ({"a": False, "b": True}, Reason.INVALID),
        ({"a": False}, Reason.MEMBER_SILENT),
        ({"a": True}, Reason.INVALID),
    ],
)
def test_switching_on_needs_every_member_to_report_a_closed_peer_port(reports, reason):
    found = obstacles(["a", "b"], reports)
    refusal = closing_refusal(found)
    assert (refusal and refusal.reason) is reason


def test_the_recovery_token_must_be_long_and_is_never_shown(tmp_path):
    file, secret = tmp_path / "token", "s3cret" * 6
    options = ["--single", "--data-dir", str(tmp_path), "--recovery-token-file"]
    file.write_text(f"{secret}\r\n")
    config = load([*options, str(file)], {})
    assert config.recovery_token == secret.encode()
    assert "s3cret" not in repr(config)
    for content in (b"", b"s3cret", f"{secret} {secret}".encode(), b"\xff" * 40):
        file.write_bytes(content)
        with pytest.raises(ConfigError, match="one token of 32 to 512") as raised:
            load([*options, str(file)], {})
        assert "s3cret" not in str(raised.value)
    with pytest.raises(ConfigError, match="cannot read the file") as raised:
        load([*options, secret], {})
    assert "s3cret" not in str(raised.value)
