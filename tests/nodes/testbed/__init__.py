"""Machines for real nodes, made of namespaces of this one."""
