"""A handler with a journal. The first word of an order's key selects what goes wrong."""

import logging
import sqlite3
import sys

import uvicorn
from fastapi import FastAPI, Request
from oncegate.asgi import JournalMiddleware
from oncegate.journal import Journal

journal = Journal(lambda: sqlite3.connect("shop.db", timeout=30), report_details=True)
app = FastAPI()
app.add_middleware(JournalMiddleware)

first_keys: dict[str, str] = {}
charges: dict[str, str] = {}
receipts: list[str] = []
faults = {"bug", "lost"}


@app.post("/orders", status_code=201)
def pay(request: Request) -> dict[str, object]:
    order = request.headers["idempotency-key"].strip('"')
    fault = order.split("-")[0]

    def charge(key: str) -> str:
        if fault == "replayed" and first_keys.setdefault(order, key) == key:
            raise ConnectionError("the provider replays its 500 <img src=x>")
        charges[key] = order
        return f"ch_{order}"

    def save(_: sqlite3.Connection) -> None:
        if fault == "bug" and fault in faults:
            raise KeyError("currency")

    def send_receipt() -> object:
        if fault == "lost" and fault in faults:
            faults.remove(fault)
            raise TimeoutError("the mail server did not respond")
        receipts.append(order)
        if fault == "sent":
            raise TimeoutError("the mail server did not respond")
        return "sent"

    attempt = journal.begin(request)
    attempt.call("charge", charge)
    attempt.transaction("save", save)
    return {"receipt": attempt.call_once("receipt", send_receipt)}


@app.post("/fix")
def fix() -> None:
    faults.remove("bug")


@app.get("/effects")
def effects() -> dict[str, object]:
    return {"charges": charges, "receipts": receipts}


logging.disable()
journal.create_tables()
uvicorn.run(app, host=sys.argv[1], port=int(sys.argv[2]))
