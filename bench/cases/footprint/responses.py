"""Response bodies that are as large and as compressible as those of a payment API.

As a program, this prints one on each line, for the load generator.
"""

import json
import random
import re
import string
import sys
from pathlib import Path

TINY = b'{"order":123456}'

VOCABULARY = """
account address amount application authorization balance bank billing brand capture card
category charge city code collection country created currency customer default delivery description
destination details discount dispute due email enabled end expires failure fee invoice item line
mandate merchant method mode name network number options order paid payment period phone plan
postal price product quantity rate reason receipt reference refund risk schedule settings shipping
source start state statement status subscription tax total transfer trial type unit url
"""
WORDS = VOCABULARY.split()

# The members of each generated object, from a refund to an invoice.
MEMBERS = (16, 22, 37, 49, 127, 132, 144, 153)

IDENTIFIER = re.compile(r"^([a-z]+_)[0-9A-Za-z]{12,}$")


def objects(file: Path | None) -> list[object]:
    """Read the values of a JSON array or object, or generate some."""
    if not file:
        source = random.Random(1)
        return [_generate(source, members) for members in MEMBERS]

    content = json.loads(file.read_bytes())
    samples = list(content.values()) if isinstance(content, dict) else content
    if not isinstance(samples, list) or not samples:
        raise ValueError("it must hold a JSON array or object with at least one response")
    return samples


def bodies(samples: list[object], count: int) -> list[bytes]:
    """Return the samples in turn as compact JSON, each with new IDs and numbers."""
    varied = (_vary(samples[index % len(samples)], {}) for index in range(count))
    return [json.dumps(each, separators=(",", ":")).encode() for each in varied]


def _generate(source: random.Random, members: int) -> object:
    def value() -> object:
        identifier = f"{source.choice(WORDS)[:3]}_{'x' * 24}"
        kinds = [None, False, source.choice(WORDS), 1000, 1_700_000_000, identifier]
        return source.choices(kinds, weights=[44, 14, 20, 10, 6, 6])[0]

    return {"_".join(source.sample(WORDS, 2)): value() for _ in range(members)}


def _vary(value: object, renamed: dict[str, str]) -> object:
    match value:
        case dict():
            return {name: _vary(member, renamed) for name, member in value.items()}
        case list():
            return [_vary(element, renamed) for element in value]
        case int() if value > 1:
            return random.randrange(value, 2 * value)
        case str() if found := IDENTIFIER.match(value):
            rest = random.choices(string.ascii_letters + string.digits, k=len(value) - found.end(1))
            return renamed.setdefault(value, found[1] + "".join(rest))
        case _:
            return value


if __name__ == "__main__":
    try:
        chosen = objects(Path(sys.argv[1]) if sys.argv[1:] else None)
    except (OSError, ValueError) as error:
        sys.exit(f"error: {sys.argv[1]}: {error}")
    sys.stdout.buffer.write(b"\n".join(bodies(chosen, 4000)))
