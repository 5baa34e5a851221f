"""Enqueues the jobs of celery_app.py, and waits for the result of each."""

import journal
from celery_app import task

journal.produce(lambda job: task.delay(job).get(timeout=30))
