"""What is sent: one module for each recording.

No seed makes a server call anybody: webhooks and policies match a group that does not exist, and references name
Services that do not exist.
"""
