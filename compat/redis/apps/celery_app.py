"""A Celery application with Redis as broker and result backend. As a program, it enqueues."""

import journal
from celery import Celery

app = Celery("celery_app", broker=journal.URL, backend=journal.URL)
task = app.task(journal.perform)

if __name__ == "__main__":
    journal.produce(task.delay)
