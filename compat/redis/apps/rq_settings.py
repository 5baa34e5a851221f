"""The settings for `rq worker --config rq_settings`."""

import journal

addresses, login = journal.ADDRESSES, journal.LOGIN
if journal.MODE == "sentinel":
    SENTINEL = {
        "INSTANCES": addresses,
        "MASTER_NAME": "mymaster",
        "SENTINEL_KWARGS": login,
        "CONNECTION_KWARGS": login,
    }
else:
    REDIS_URL = journal.URL
