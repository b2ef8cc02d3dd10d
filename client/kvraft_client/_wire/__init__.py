"""The gRPC methods, and the conversions to and from their protobuf messages."""
