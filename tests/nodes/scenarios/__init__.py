"""What operators of nodes do, each on machines of its own."""
