"""The path of a write to the log: admission, forwarding, batching and retries."""
