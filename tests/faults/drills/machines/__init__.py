"""Drills of `binnacle up` on several machines. The README lists the modules."""
