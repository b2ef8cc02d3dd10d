"""The clients and the data with which the parts put load on a cluster."""
