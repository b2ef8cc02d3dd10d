"""A shop on Django, Celery, Redis and PostgreSQL, in the deployment that `SHOP_DEPLOYMENT` names.

Deployment 2 adds a parameter and calls `self.retry`. No table has a unique constraint, so every
repeated effect leaves a row.
"""

import os

import django
from celery import Celery, signals
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connection, transaction
from django.http import HttpResponse
from django.urls import path
from psycopg.conninfo import conninfo_to_dict

from kvraft_client import KeyReused, Unavailable
from kvraft_client.idempotency import idempotent
from kvraft_client.idempotency.wsgi import IdempotencyMiddleware

DEPLOYMENT = int(os.environ["SHOP_DEPLOYMENT"])
_postgres = conninfo_to_dict(os.environ["SHOP_POSTGRES"])
settings.configure(
    ALLOWED_HOSTS=["*"],
    ROOT_URLCONF=__name__,
    SECRET_KEY="only a test",
    DATABASES={
        "default": {
            "ENGINE": "django.db.backends.postgresql",
            "NAME": _postgres.pop("dbname"),
            "OPTIONS": _postgres,
            "ATOMIC_REQUESTS": True,
            "CONN_MAX_AGE": None,
        }
    },
)
django.setup()
app = Celery("shop", broker=os.environ["SHOP_REDIS"])
app.conf.update(worker_prefetch_multiplier=1, task_acks_late=True)
RETRIES = {"name": "pay", "bind": True, "max_retries": None, "default_retry_delay": 1}


class BankBusyError(Exception):
    """The bank has turned the request away without charging."""


def query(text, *values):
    with connection.cursor() as cursor:
        cursor.execute(text, values)
        return cursor.fetchone()[0]


def charge(order, cents):
    """Charge an order, and return the payment's ID. The bank is busy twice for every fifth."""
    attempts = query("SELECT count(*) FROM busy WHERE number = %s", order)
    if order % 5 == 0 and attempts < 2:
        query("INSERT INTO busy VALUES (%s, %s) RETURNING 1", order, DEPLOYMENT)
        raise BankBusyError
    with transaction.atomic(durable=True):
        insert = "INSERT INTO payments VALUES (%s, %s, %s) RETURNING id"
        return query(insert, order, cents, DEPLOYMENT)


if DEPLOYMENT == 1:
    # This deployment refuses the calls that the next one has recorded, and sends them again.
    @app.task(autoretry_for=[BankBusyError, Unavailable, KeyReused], **RETRIES)
    @idempotent("shop/pay", key="order", ignore=["self"], retry=BankBusyError)
    def pay(self, order, cents):
        return charge(order, cents)

else:

    @app.task(autoretry_for=[Unavailable], **RETRIES)
    @idempotent(
        "shop/pay", key="order", ignore=["self"], retry=(BankBusyError, ConnectionRefusedError)
    )
    def pay(self, order, cents, currency="EUR"):
        try:
            return charge(order, cents)
        except BankBusyError as error:
            raise self.retry(exc=error, countdown=0) from None


@signals.worker_ready.connect
def record_worker(sender, **_):
    query("INSERT INTO workers VALUES (%s) RETURNING 1", sender.hostname)


@signals.task_postrun.connect
def record_delivery(args, retval, state, **_):
    result = str(retval) if state == "SUCCESS" else repr(getattr(retval, "exc", retval))
    insert = "INSERT INTO deliveries VALUES (%s, %s, %s, %s) RETURNING 1"
    query(insert, args[0], DEPLOYMENT, state, result)


def place_order(request):
    """Store an order, and send its task twice, as a broker may."""
    order = int(request.body)
    query("INSERT INTO orders VALUES (%s) RETURNING 1", order)
    transaction.on_commit(lambda: [pay.delay(order, 100 + order) for _ in range(2)])
    return HttpResponse(status=201)


def remind(request):
    """Send an order's task once more."""
    pay.delay(int(request.body), 100 + int(request.body))
    return HttpResponse(status=202)


urlpatterns = [path("orders", place_order), path("reminders", remind)]
application = IdempotencyMiddleware(get_wsgi_application(), caller=None)
