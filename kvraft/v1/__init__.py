"""The API, generated from `protos/`."""
