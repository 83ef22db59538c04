"""Four ordinary events that block payments."""

import asyncio
import signal
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from .buyers import Buyers
from .shop import WORKERS, Shop

# More than the three gateways would send to a failing API at one trial a second.
RATE = 4


class Event(NamedTuple):
    title: str
    run: Callable[[Shop, Buyers], Awaitable[None]]
    keys_without_a_lookup_max: int | None


async def database_down(shop: Shop, buyers: Buyers) -> None:
    (server,) = shop.database.servers

    # Running transactions finish. A charge without its row would rightly need a person.
    await server.stop(signal.SIGTERM)
    await buyers.arrive(RATE, seconds=60)
    await server.start()
    await buyers.arrive(RATE, seconds=5)


async def maintenance(shop: Shop, buyers: Buyers) -> None:
    switch = shop.folder / "down"
    switch.touch()
    await buyers.arrive(rate=2, seconds=20)
    switch.unlink()


async def overload(shop: Shop, buyers: Buyers) -> None:
    """The last buyers wait 90 s in the server's queue."""
    shop.provider.charge_seconds = 1
    capacity = WORKERS / shop.provider.charge_seconds
    await buyers.arrive(4 * capacity, seconds=30)


async def restore(shop: Shop, buyers: Buyers) -> None:
    async def disaster() -> None:
        await asyncio.sleep(10)
        await shop.lose_every_disk()
        await shop.restore()

    # At any moment, a payment is between its charge and its response.
    shop.provider.charge_seconds = 0.3
    await asyncio.gather(disaster(), buyers.arrive(RATE, seconds=70))


EVENTS = {
    "database-down": Event("The database is down for 60 s", database_down, 46),
    "maintenance": Event("Maintenance mode for 20 s, with 40 buyers", maintenance, 12),
    "overload": Event("Four times the API's capacity for 30 s", overload, 0),
    "restore": Event("A restore under load", restore, None),
}
