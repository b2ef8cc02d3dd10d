"""etcd's v3 API, generated from `protos/kvraft/etcd/`.

Other Python clients for etcd register the same protobuf names, and cannot be loaded in the same
process as this package. Only nodes and `kvraft import` may therefore load it.
"""

import warnings

# protobuf 6.30 and 6.31 warn about generated code that they support.
warnings.filterwarnings("ignore", r"Protobuf gencode version .* at kvraft/etcd/", UserWarning)
