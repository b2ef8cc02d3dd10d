version: v2
lint:
  use:
    - STANDARD
  ignore:
    # etcd's wire protocol fixes these names.
    - kvraft/etcd
  ignore_only:
    # The service carries calls of others, which carry its messages: without it they would be a cycle.
    IMPORT_NO_PUBLIC:
      - kvraft/v1/kv.proto
breaking:
  use:
    - FILE
