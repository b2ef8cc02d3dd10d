"""What all of the API shares: the context, the errors and the limits of a request."""
