"""What a node reports about itself: its health and its remaining capacity."""
