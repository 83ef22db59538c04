"""A FastAPI handler that prints a line for its charge, and then redirects."""

from fastapi import FastAPI, Request
from fastapi.responses import RedirectResponse

app = FastAPI()


@app.post("/pay")
def pay(request: Request):
    print("charged", request.headers["idempotency-key"], flush=True)
    return RedirectResponse("/receipt")


@app.post("/receipt")
def receipt():
    return "receipt"
