"""Enqueues jobs for RQ's own worker."""

import journal
from redis import Redis
from rq import Queue

queue = Queue(connection=Redis.from_url(journal.URL))
journal.produce(lambda job: queue.enqueue(journal.perform, job))
