# Read by Zensical, which `make docs` runs.
site_name: kvraft
site_description: A Raft-replicated key-value store with compare-and-set, leases and fenced locks
docs_dir: build/pages  # written by scripts/stage_site.py
site_dir: build/site
strict: true
use_directory_urls: false  # the site also works when it is opened from the disk
plugins: [search, offline]
validation: {invalid_links: true, invalid_link_anchors: true}

theme:
  variant: classic
  font: false
  features: [navigation.tabs, navigation.sections, navigation.footer, content.code.copy, search.highlight]
  palette:
    - {media: "(prefers-color-scheme: light)", scheme: default}
    - {media: "(prefers-color-scheme: dark)", scheme: slate}
extra_css: [site.css]

markdown_extensions:
  - tables
  - toc: {permalink: true}
  - pymdownx.superfences:
      custom_fences:
        - {name: mermaid, class: mermaid, format: !!python/name:pymdownx.superfences.fence_code_format ""}

nav:
  - Start:
      - Overview: README.md
      - tutorial.md
      - install.md
      - guarantees.md
      - glossary.md
  - Guides:
      - Features: [cas.md, conditions.md, leases.md, locks.md, watches.md, data-modelling.md]
      - Clients: [client.md, shell.md, http.md, other-languages.md]
      - Integrations: [frameworks.md, idempotency.md, middleware.md, schedulers.md, cron.md]
      - Migration: [etcd.md, patroni.md, moving-from-etcd.md, moving-to-etcd.md, coming-from.md]
      - Testing: [chaos.md, writing-partition-tests.md, testing-your-program.md, race-finder.md]
      - Recipes:
          - recipes/README.md
          - recipes/bookings.md
          - recipes/daily_job.md
          - recipes/fenced_row.md
          - recipes/last_seat.md
          - recipes/local_copy.md
          - recipes/outbox.md
          - recipes/partitions.md
          - recipes/quota.md
          - recipes/rate_limiter.md
          - recipes/reservation.md
          - recipes/retry_queue.md
          - recipes/saga.md
          - recipes/token_pool.md
          - recipes/transfer.md
          - recipes/work_queue.md
  - Operations:
      - Installation: [operations.md, compose.md, kubernetes.md, kubernetes-platforms.md, kubernetes-manifest.md]
      - Configuration: [sizing.md, nodes.md, tls.md, security.md]
      - Maintenance: [backup.md, upgrading.md, members.md, performance.md]
      - Incidents: [monitoring.md, troubleshooting.md, recovery.md]
  - Reference:
      - reference/README.md
      - Behavior:
          - reference/semantics.md
          - reference/undo.md
          - reference/expressions.md
          - reference/client-runtime.md
          - reference/console.md
          - reference/protocols.md
          - reference/grpc-clients.md
          - reference/integrations.md
          - reference/chaos-checks.md
          - reference/race-search.md
      - Python:
          - Client: reference/python.md
          - Conditions, actions, operations and grants: reference/python-builders.md
          - Integrations: reference/python-integrations.md
          - Recipes: reference/python-recipes.md
          - Testing tools: reference/python-chaos.md
      - Server:
          - reference/cli.md
          - reference/settings.md
          - reference/grpc.md
          - reference/errors.md
          - reference/warnings.md
          - reference/limits.md
          - reference/metrics.md
          - reference/diagnostics.md
          - reference/node-behavior.md
          - reference/recovery-details.md
          - reference/archive.md
          - reference/access-control.md
          - reference/helm-chart.md
          - reference/etcd-compatibility.md
      - reference/earlier-releases.md
  - Internals:
      - ARCHITECTURE.md
      - membership-protocol.md
      - pysyncobj.md
      - reliability.md
      - benchmarks/README.md
      - CONTRIBUTING.md
      - extending.md
      - releasing.md
      - SECURITY.md
      - CHANGELOG.md
