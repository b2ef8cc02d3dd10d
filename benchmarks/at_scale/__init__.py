"""The loads of `make scale`, which run on kvraft and on etcd at production size."""
