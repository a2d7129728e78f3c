"""The pure state machine of one project's queues, topics and subscriptions.

An operation is a function of a `Transaction`. It may run several times, because a process that
loses the race for a log entry decides again, so it must have no effect outside the transaction.
"""
