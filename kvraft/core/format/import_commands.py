"""The command with which an import keeps versions and the order of keys, and its encoding."""

from kvraft.core.format.declarations import Right, declare, fields
from kvraft.core.format.layouts import BYTES_16, BYTES_32, INT64, U16, layout, many, value


@value
class ImportedKey:
    key: bytes
    value: bytes
    lease_id: int
    create_revision: int
    mod_revision: int
    version: int
    """With 0, the key gets the version and the creation revision that a put would give it."""
    seen_revision: int = 0
    """The command changes nothing if the key exists with another modification revision."""


_KEY = layout(
    ImportedKey,
    lease_id=INT64,
    create_revision=INT64,
    mod_revision=INT64,
    version=INT64,
    seen_revision=INT64,
    key=BYTES_16,
    value=BYTES_32,
)


@declare(58, since=7, right=Right.ADMIN, audited=True)
class ImportKeys:
    """Atomically write keys with given versions and revisions.

    Revisions above `base` are relative: `base + n` becomes the store's revision plus n. Each
    distinct `mod_revision` among them is an ordinary new revision with its events, whatever other
    clients have written since `base`. Revisions up to `base` are stored as they are.

    A key whose `mod_revision` is not above `base` is backdated, and must be absent. Running watches
    get its event in the store's next revision. The history cannot represent such a key, so the
    command then compacts the whole history.

    The result is an `EtcdResult`, whose one outcome is 0 if a `seen_revision` did not match. The
    errors are, in this order: FUTURE if `base` is above the store's revision; INVALID if the
    revision would exceed `RAISED_REVISION_MAX`; then the errors of `Put`.
    """

    base: int
    keys: tuple[ImportedKey, ...]
    """Distinct keys, in ascending order of `mod_revision`."""

    LAYOUT = fields(base=INT64, keys=many(U16, _KEY))
