"""A Celery application with Redis as broker and result backend. As a program, it enqueues."""

import journal
from celery import Celery

addresses, login = journal.ADDRESSES, journal.LOGIN
username, password = journal.USER, journal.PASSWORD
if journal.MODE == "sentinel":
    urls = ";".join(f"sentinel://{username}:{password}@{host}:{port}" for host, port in addresses)
    app = Celery("celery_app", broker=urls, backend=urls)
    options = {"master_name": "mymaster", "sentinel_kwargs": login}
    app.conf.broker_transport_options = app.conf.result_backend_transport_options = options
else:
    app = Celery("celery_app", broker=journal.URL, backend=journal.URL)
app.conf.broker_transport_options |= {"visibility_timeout": 30, "unacked_restore_throttle": 1}
task = app.task(journal.perform)

if __name__ == "__main__":
    journal.produce(task.delay)
