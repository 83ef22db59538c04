"""Makes an attempt the holder of its request's journal, or says why it cannot be."""

from ._admin import Loaded
from ._errors import BlockedError, SupersededError, WrongDatabaseError, blocked
from ._header import Header
from ._store import SUPERSEDED, Store


async def begin(store: Store) -> None:
    try:
        store.note_begin(await _create(store) or await _continue(store))
    except (BlockedError, SupersededError):
        # In another database, no statement has changed a row, and the journal says nothing.
        if store.header.required:
            identity = await store.identify()
            if identity != store.header.database:
                raise WrongDatabaseError(identity) from None
        raise


def _must_exist(header: Header) -> bool:
    is_known = header.began is not None or header.released
    return bool(header.finished or header.open or (is_known and not header.lost))


async def _write_new(store: Store, statement: str) -> bool:
    """Run a statement that makes a new journal, unless the request is known to have one."""
    if _must_exist(store.header):
        return False
    statement += "" if store.header.began is None else "+backdated"
    return bool((await store.run(statement)).changed)


async def _create(store: Store) -> Loaded | None:
    if not await _write_new(store, "create"):
        return None
    store.is_created = True
    header = store.header
    began = header.since if header.began is None else header.began
    return Loaded(header.key, store.id, "open", began, header.since, header.digest, {})


async def _continue(store: Store) -> Loaded:
    header = store.header
    expected = await _expected_steps(store)
    if header.released:
        await store.run("revive")
    if not (await store.run("take_over")).changed and await _write_new(store, "replace"):
        await _write_new(store, "clear")
    entry = await store.load() or await _create(store)

    if _must_exist(header) and _lacks_results(header, entry):
        raise _behind()
    if not entry:
        raise blocked("pruned", "the request is older than the retention and has no journal")
    if entry.holder == store.id:
        if header.began not in (None, entry.began) or expected - entry.steps.keys():
            raise _behind()
        return entry
    if entry.state == "closed":
        raise blocked("closed", "an operator has closed the journal")
    if entry.since > header.since or entry.digest != header.digest:
        raise blocked("reused", "the journal belongs to another request with the same key")
    raise SupersededError(SUPERSEDED)


async def _expected_steps(store: Store) -> set[str]:
    """The reported open steps, unless an operator has reopened the journal after a repair."""
    if not store.header.open:
        return set()
    entry = await store.load()
    is_reopened = entry and entry.state == "open" and entry.holder is None
    return set() if is_reopened else set(store.header.open)


def _lacks_results(header: Header, entry: Loaded | None) -> bool:
    if not entry or (entry.since < header.since and entry.state == "finished"):
        return True
    results = sum(step.result is not None for step in entry.steps.values())
    return entry.since == header.since and results < header.finished


def _behind() -> BlockedError:
    problem = "the journal lacks steps that have started"
    return blocked("behind", f"{problem}; this is another database, or it has lost commits")
