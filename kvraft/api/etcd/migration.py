"""The service that kvraft adds to etcd's API for `kvraft import --from-etcd`."""

from functools import partial

from kvraft.api.common.errors import require
from kvraft.api.etcd.headers import Headers
from kvraft.api.etcd.results import result_of
from kvraft.api.execution.executor import CommandCall
from kvraft.core.checks.field_checks import too_many
from kvraft.core.format.commands import RenewLeases
from kvraft.core.format.import_commands import ImportedKey, ImportKeys
from kvraft.core.format.limits import IMPORTED_KEYS, RENEWED_LEASES
from kvraft.core.format.results import SKIPPED, EtcdResult, RenewalResult
from kvraft.etcd import migration_pb2 as pb
from kvraft.replica.outcomes import Answer, RequestFailure


class MigrationService:
    def __init__(self, headers: Headers) -> None:
        self._fill = headers.fill

    def import_keys(self, request: pb.ImportKeysRequest) -> CommandCall[pb.ImportKeysResponse]:
        require(too_many("keys", len(request.keys), IMPORTED_KEYS))
        keys = tuple(
            ImportedKey(
                it.key,
                it.value,
                it.lease,
                it.create_revision,
                it.mod_revision,
                it.version,
                it.seen_revision,
            )
            for it in request.keys
        )
        return CommandCall(ImportKeys(request.base, keys), self._write_imported)

    def _write_imported(
        self, response: pb.ImportKeysResponse, answer: Answer | RequestFailure
    ) -> None:
        result = result_of(answer, EtcdResult)
        self._fill(response.header, result.revision)
        response.succeeded = all(result.outcomes)

    def renew_leases(self, request: pb.RenewLeasesRequest) -> CommandCall[pb.RenewLeasesResponse]:
        require(too_many("leases", len(request.leases), RENEWED_LEASES))
        command = RenewLeases(tuple(request.leases))
        return CommandCall(command, partial(self._write_renewed, command))

    def _write_renewed(
        self,
        command: RenewLeases,
        response: pb.RenewLeasesResponse,
        answer: Answer | RequestFailure,
    ) -> None:
        ttls_ms = result_of(answer, RenewalResult).ttls_ms
        assert isinstance(answer, Answer), answer
        self._fill(response.header, answer.revision)
        for lease_id, ttl_ms in zip(command.lease_ids, ttls_ms, strict=True):
            if ttl_ms == SKIPPED:
                response.skipped.append(lease_id)
            elif not ttl_ms:
                response.missing.append(lease_id)
