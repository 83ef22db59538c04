"""Makes one charge with Stripe's library and its default retries. Fails unless that succeeds.

usage: stripe_charge.py BASE_URL API_KEY PATH
"""

import sys

import stripe

base, api_key, path = sys.argv[1:]
stripe.enable_telemetry = False
client = stripe.StripeClient(
    api_key, base_addresses={"api": base}, max_network_retries=stripe.max_network_retries
)
client.raw_request("post", path, amount=1200)
