"""Enqueues jobs for RQ's own worker."""

import time
from pathlib import Path

import journal
import rq_settings
from rq import Queue
from rq.cli.helpers import get_redis_from_config

queue = Queue(connection=get_redis_from_config(vars(rq_settings)))
journal.produce(lambda job: queue.enqueue(journal.perform, job))

# RQ keeps a job whose worker lost its connection, but leaves it to the operator to requeue it.
while queue.count:
    time.sleep(0.1)
time.sleep(3)
kept = queue.intermediate_queue, queue.started_job_registry, queue.failed_job_registry
jobs = [job for place in kept for name in place.get_job_ids() if (job := queue.fetch_job(name))]
for job in jobs:
    queue.enqueue_job(job)
Path("requeued").write_text(" ".join(str(job.args[0]) for job in jobs))
