#!/bin/sh
# Runs a selection of the tests with the newest libraries that pyproject.toml allows, as an installation without
# constraints.txt gets them. It first prints the versions that differ from the pins, and the releases that a bound excludes.
set -eu
cd "$(dirname "$0")/.."

# The tests of the code that calls the libraries: grpcio and protobuf; h11 and prometheus-client; click, rich and lark.
of_libraries="
tests/client/_process/test_forks.py
tests/tooling/test_protos.py::test_the_generated_code_runs_without_a_warning
tests/frontends/grpc/test_server.py
tests/node/loop
tests/client/_async/test_late_loop.py
tests/client/_backends/test_injected_runtime.py
tests/client/_backends/test_pipeline.py
tests/client/_backends/test_grpc_threads.py
tests/client/_async/test_watch.py
tests/frontends/http/test_calls.py
tests/frontends/http/test_connection.py
tests/frontends/http/test_metrics.py
tests/cli/data/test_conditions.py
tests/cli/ui/test_help.py
tests/cli/ui/test_tls_variables.py
tests/cli/test_text_escaping.py
"
# The chaos harness opens gRPC channels of its own: a partition test, and the fixture `kvraft_cluster`.
of_chaos="
chaos/test_partition.py::test_every_node_is_probed_and_minorities_refuse
tests/test_pytest_plugin.py::test_each_documented_method_has_its_effect
tests/tooling/test_chaos_extra.py
"
# The environments that the manual names: gevent, APScheduler, Celery, OpenTelemetry, and the web frameworks and servers.
of_frameworks="
tests/frameworks/test_gevent.py
tests/frameworks/test_schedulers_beside_the_originals.py
tests/client/_scheduling/test_apscheduler.py
tests/client/_scheduling/test_apscheduler_names.py
tests/client/_scheduling/test_celery_beat.py
tests/client/idempotency/test_celery.py
tests/frameworks/test_celery_time_limit.py
tests/frameworks/test_opentelemetry.py
tests/manual/test_frameworks_page.py
tests/client/idempotency/test_deployments.py
tests/manual/test_middleware_page.py
tests/frameworks/test_middleware_servers.py::test_a_request_is_handled_once_wherever_its_connection_is_cut
"

.venv/bin/python -m venv --clear build/versions
python=build/versions/bin/python
"$python" -m pip install -q --disable-pip-version-check -e '.[frameworks]'
echo "== newer than the pins"
"$python" -m pip freeze --exclude-editable | sed 's/_/-/g; s/^zope\./zope-/' | grep -vixFf constraints.txt || true
echo "== held back by a bound"
"$python" -m pip list --disable-pip-version-check --outdated --exclude-editable --exclude pip

status=0
# shellcheck disable=SC2086  # one word per file
"$python" -m pytest -q -n 3 --dist worksteal -m 'not long' $of_libraries $of_frameworks || status=1
# shellcheck disable=SC2086
"$python" -m pytest -q -m 'not long' $of_chaos || status=1  # alone, because a busy machine makes the verdict unknown
exit $status
