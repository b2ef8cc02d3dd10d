"""etcd's v3 API, generated from `protos/kvraft/etcd/`.

Other Python clients for etcd register the same protobuf names, and cannot be loaded in the same
process as this package. Only nodes and `kvraft import` may therefore load it.
"""
