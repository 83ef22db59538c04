"""The reader's own API, for the guide in docs/start."""

import itertools
from typing import Annotated

from fastapi import Depends, FastAPI, Header, HTTPException


def authorize(authorization: Annotated[str, Header()] = "") -> None:
    if authorization not in {"Bearer alice", "Bearer bob"}:
        raise HTTPException(403)


app = FastAPI(dependencies=[Depends(authorize)])
payment_ids = itertools.count(1)


@app.post("/payments", status_code=201)
def pay(order: dict, x_workspace: Annotated[str, Header()] = "main") -> dict:
    return {"payment": next(payment_ids), "order": order["order_id"], "workspace": x_workspace}
