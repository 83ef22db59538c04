"""Sends one POST with a client's own retry logic, and prints the body of its response.

usage: clients.py CLIENT ORIGIN HEADERS_AS_JSON
"""

import json
import sys

CLIENT, ORIGIN = sys.argv[1:3]
HEADERS = json.loads(sys.argv[3])
URL = f"{ORIGIN}/orders"
ORDER = {"item": "tea"}


def urllib3_retry():
    from urllib3 import Retry

    return Retry(total=3, allowed_methods=["POST"], status_forcelist=[502])


def with_urllib3():
    import urllib3

    return urllib3.request("POST", URL, json=ORDER, headers=HEADERS, retries=urllib3_retry()).json()


def with_requests():
    import requests

    session = requests.Session()
    session.mount(ORIGIN, requests.adapters.HTTPAdapter(max_retries=urllib3_retry()))
    return session.post(URL, json=ORDER, headers=HEADERS).json()


def with_tenacity():
    import httpx
    import tenacity

    @tenacity.retry(stop=tenacity.stop_after_attempt(3))
    def post():
        return httpx.post(URL, json=ORDER, headers=HEADERS).raise_for_status().json()

    return post()


def with_stripe():
    import stripe

    addresses = {"api": ORIGIN}
    client = stripe.StripeClient("sk_test_dummy", base_addresses=addresses, max_network_retries=2)
    charge = client.v1.charges.create({"amount": 500}, {"headers": HEADERS})
    return {"execution": charge["execution"]}


def with_openai():
    import openai

    client = openai.OpenAI(api_key="dummy", base_url=ORIGIN, default_headers=HEADERS)
    return client.post("/orders", body=ORDER, cast_to=object)


def with_botocore():
    import botocore.config
    import botocore.session

    # A signature in Authorization would be a new credential in each attempt.
    config = botocore.config.Config(
        signature_version=botocore.UNSIGNED, retries={"mode": "standard"}
    )
    client = botocore.session.get_session().create_client(
        "lambda",
        region_name="us-east-1",
        endpoint_url=ORIGIN,
        aws_access_key_id="dummy",
        aws_secret_access_key="dummy",
        config=config,
    )

    def add_headers(params, **_):
        params["headers"].update(HEADERS)

    client.meta.events.register("before-call", add_headers)
    return json.load(client.invoke(FunctionName="orders", Payload=json.dumps(ORDER))["Payload"])


def with_oncegate():
    import httpx
    from oncegate.httpx import IdempotentTransport

    client = httpx.Client(transport=IdempotentTransport())
    return client.post(URL, json=ORDER, headers=HEADERS).json()


print(json.dumps(globals()[f"with_{CLIENT}"]()))
