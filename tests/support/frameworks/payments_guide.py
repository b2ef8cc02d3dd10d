"""The payments service of docs/middleware.md, and the same endpoint in Flask and Django."""

import re

from tests.harness.paths import ROOT

PAGE = (ROOT / "docs/middleware.md").read_text()
FILES = dict(re.findall(r"^```python\n# (\w+\.py)\n(.*?)^```", PAGE, re.MULTILINE | re.DOTALL))
(HOT_PAYER,) = re.findall(r"^t\.write\(Accounts.*", PAGE, re.MULTILINE)
(ROLE,) = re.findall(r"^kvraft (role set payments .*)", PAGE, re.MULTILINE)
(OPTIONS,) = re.findall(r"IdempotencyMiddleware, (.*)\)", FILES["service.py"])

FLASK = f"""
from flask import Flask, request
from kvraft_client.idempotency.wsgi import IdempotencyMiddleware
from payments import pay

app = Flask("bank")
app.wsgi_app = IdempotencyMiddleware(app.wsgi_app, {OPTIONS})

@app.post("/payments")
def post_payment():
    return pay(request.headers["X-User"], request.args["payee"], int(request.args["cents"]))
"""
DJANGO = f"""
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import JsonResponse
from django.urls import path
from kvraft_client.idempotency.wsgi import IdempotencyMiddleware
from payments import pay

def post_payment(request):
    body, status = pay(request.headers["X-User"], request.GET["payee"], int(request.GET["cents"]))
    return JsonResponse(body, status=status)

settings.configure(ALLOWED_HOSTS=["*"], ROOT_URLCONF=__name__, SECRET_KEY="only a test")
urlpatterns = [path("payments", post_payment)]
app = IdempotencyMiddleware(get_wsgi_application(), {OPTIONS})
"""
SERVICES = {"fastapi": FILES["service.py"], "flask": FLASK, "django": DJANGO}


def _changed(pattern, replacement):
    code, count = re.subn(pattern, replacement, FILES["payments.py"], flags=re.DOTALL)
    assert count == 1
    return code


CONTROL = _changed(r"t\.get\(", "kv().get(")
"""A faulty `payments.py`, which reads the balance outside the transaction."""
WITH_MOVE = _changed(r"balance = t.get.*actions.add\(cents\)\)", HOT_PAYER).replace(
    "import Outbox", "import Accounts, Outbox"
)
