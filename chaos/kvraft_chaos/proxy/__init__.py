"""The proxies that inject faults into TCP connections and into gRPC calls."""
