"""What is sent: one module for each recording.

No seed makes a server call anybody: webhooks match a group that does not exist or have conditions that never hold, and
references name Services that do not exist.
"""
