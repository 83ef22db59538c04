"""The reader's own API, for the guide in docs/start."""

import itertools
from typing import Annotated

from fastapi import Depends, FastAPI, Header, HTTPException


def authorize(authorization: Annotated[str, Header()] = "") -> None:
    if authorization not in {"Bearer alice", "Bearer bob"}:
        raise HTTPException(403)


app = FastAPI()
payment_ids = itertools.count(1)
# Stands in for the payment provider's list of charges.
paid_orders: set[str] = set()


@app.post("/payments", status_code=201, dependencies=[Depends(authorize)])
def pay(order: dict, x_workspace: Annotated[str, Header()] = "main") -> dict:
    paid_orders.add(order["order_id"])
    return {"payment": next(payment_ids), "order": order["order_id"], "workspace": x_workspace}


@app.get("/internal/paid")
def look_up(order_id: str) -> dict:
    return {"paid": order_id in paid_orders}
