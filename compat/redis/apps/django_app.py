"""Uses Django's cache. A job increments its own counter; the value at the end counts its runs."""

from pathlib import Path

import journal
from django.conf import settings
from django.core.cache import cache
from redis.sentinel import Sentinel

addresses, login = journal.ADDRESSES, journal.LOGIN
CACHES = {
    "default": {
        "BACKEND": "django.core.cache.backends.redis.RedisCache",
        "LOCATION": "redis://mymaster/0",
        "OPTIONS": {
            "pool_class": "redis.sentinel.SentinelConnectionPool",
            "service_name": "mymaster",
            "sentinel_manager": Sentinel(addresses, sentinel_kwargs=login),
            **login,
        },
    }
}
if journal.MODE != "sentinel":
    CACHES["default"] |= {"LOCATION": journal.URL, "OPTIONS": {}}
settings.configure(CACHES=CACHES)


def store(job: int) -> None:
    cache.set_many({f"page:{job}": {"job": job}, f"scratch:{job}": True})
    cache.add(f"runs:{job}", 0)
    cache.incr(f"runs:{job}")
    cache.touch(f"page:{job}", 3600)
    cache.delete(f"scratch:{job}")


Path("ran").touch()
journal.produce(store)
for job in map(int, Path("acknowledged").read_text().split()):
    if cache.get_many([f"page:{job}", f"scratch:{job}"]) == {f"page:{job}": {"job": job}}:
        for _ in range(cache.get(f"runs:{job}", 0)):
            journal.record("ran", job)
