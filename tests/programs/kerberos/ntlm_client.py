"""Gets a URL as Alice with NTLM, and prints the status and X-User."""

import sys

import requests
from requests_ntlm import HttpNtlmAuth

with requests.Session() as session:
    session.trust_env = False
    response = session.get(sys.argv[1], auth=HttpNtlmAuth(r"SHOP\alice", "secret"))
print(response.status_code, response.headers.get("x-user", ""))
