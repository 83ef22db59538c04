"""The policies and process files of the rig's clusters."""

import hashlib
import json
from collections.abc import Mapping
from typing import Any

# Nothing outside the rig can reach its networks.
API_KEY = "client"
ADMIN_TOKEN = "operator"

# The guide's command. Under its policy, any credential belongs to the tenant `app`.
POLICY_INIT = (
    *("policy", "init", "-", "--session-cookie=sessionid"),
    *("--money=POST /payments", "--reference=/order_id"),
)


def _digest(secret: str) -> str:
    return hashlib.sha256(secret.encode()).hexdigest()


def tenant(name: str = "shop", api_key: str = API_KEY, home: str | None = None) -> str:
    """A tenant for a policy. The rig's clients belong to the default one."""
    credential = {"name": api_key, "api_key_sha256": _digest(api_key), "use": ["gateway", "claims"]}
    return "\n[[tenant]]\n" + toml({"name": name, "home": home, "credentials": [credential]})


def operation(match: str, **settings: object) -> str:
    return "\n[[operation]]\n" + toml({"match": match, **settings})


def with_defaults(policy: str, defaults: Mapping[str, object]) -> str:
    return policy.replace("\n[defaults]\n", f"\n[defaults]\n{toml(defaults)}")


def with_admin(policy: str) -> str:
    admin = {"name": "rig", "role": "operator", "token_sha256": _digest(ADMIN_TOKEN)}
    return f"{policy}\n[[admin]]\n{toml(admin)}"


def toml(table: Mapping[str, Any]) -> str:
    """Write each entry on one line, and leave out those that are `None`."""
    return "".join(
        f"{key} = {_inline(value)}\n" for key, value in table.items() if value is not None
    )


def _inline(value: object) -> str:
    if isinstance(value, dict):
        return f"{{ {', '.join(toml(value).splitlines())} }}"
    if isinstance(value, list):
        return f"[{', '.join(map(_inline, value))}]"
    return json.dumps(value)
