"""A FastAPI application for `opentelemetry-instrument`, which serves the spans that it recorded."""

from contextlib import asynccontextmanager

from fastapi import FastAPI
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from kvraft_client import AsyncClient, Client

TIMEOUT_S = 60.0
kv, async_kv = Client.from_env(timeout=TIMEOUT_S), AsyncClient.from_env(timeout=TIMEOUT_S)
exporter = InMemorySpanExporter()


@asynccontextmanager
async def lifespan(_app):
    provider = TracerProvider()  # set after the clients were created
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    trace.set_tracer_provider(provider)
    yield


app = FastAPI(lifespan=lifespan)


@app.post("/sync")
def sell_with_threads() -> int:
    with kv.lock("till") as lock, kv.watch("sold") as changes:
        kv.update("sold", "value += 1", fence=lock)
        changes.next(TIMEOUT_S)
    return int(kv.get("sold").value)


@app.post("/async")
async def sell_with_asyncio() -> int:
    async with async_kv.lock("till") as lock, async_kv.watch("sold") as changes:
        await async_kv.update("sold", "value += 1", fence=lock)
        await changes.next(TIMEOUT_S)
    return int((await async_kv.get("sold")).value)


@app.get("/spans")
def spans() -> list[dict]:
    return [
        {
            "name": each.name,
            "scope": each.instrumentation_scope.name,
            "id": each.context.span_id,
            "parent": each.parent and each.parent.span_id,
            "trace": each.context.trace_id,
            "is_ok": each.status.is_ok,
            "attributes": dict(each.attributes),
        }
        for each in exporter.get_finished_spans()
    ]
