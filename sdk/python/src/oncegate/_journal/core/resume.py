"""Continues a step that an earlier attempt started, as the rules or an operator decide."""

import base64

from .admin import Step
from .call import Work
from .connection import pause
from .errors import BlockedError, MigrationError, SupersededError, blocked
from .header import Decision, provider_key
from .store import SUPERSEDED, Store
from .values import entered_text

_REPEATABLE = frozenset({"call", "keyed_call"})
# The rest of a provider's memory is left for the call to reach it.
_REPEATABLE_SHARE = 0.9
_COMMIT_POLLS, _COMMIT_POLL_SECONDS = 20, 0.1


async def resume(store: Store, work: Work, is_async: bool) -> Step | None:
    """Return the step's outcome, or None if it is new."""
    step = store.rows.get(name := work.name)
    if step and not (step.result or step.error):
        step = await store.refresh(name)
    for _ in range(_COMMIT_POLLS):  # The last attempt may be about to record a deferred result.
        if not step or step.kind != "transaction" or step.result:
            break
        await pause(_COMMIT_POLL_SECONDS, is_async)
        step = await store.refresh(name)
    if (decision := store.header.decision) and decision.step == name:
        if step and not (step.result or step.error) and step.started_by == decision.start:
            if outcome := await _obey(store, work, step, decision):
                return outcome
            step = await store.refresh(name)
        store.verdict = store.verdict or "stale"
    if not step or step.result or step.error:
        return step
    return await _repeat(store, work, step)


def may_be_lost(store: Store, work: Work) -> bool:
    """Whether an earlier attempt may have made this call, although the journal lacks it."""
    if store.header.lost:
        started = store.header.started
        return work.kind != "transaction" and (started is None or work.name in started)
    return store.header.continued and store.is_created and work.kind in _REPEATABLE


async def adopt(store: Store, work: Work, is_async: bool) -> Step:
    """Continue a new call as if it had been open since the journal began."""
    decision = store.header.decision
    start = decision.start if decision and decision.step == work.name else store.id
    await work.insert(store, "adopt" if work.needs_columns else "adopt+keyless", start=start)
    store.note_start(work.name, work.kind, work.key)
    if not (step := await resume(store, work, is_async)):
        raise SupersededError(SUPERSEDED)
    return step


async def _repeat(store: Store, work: Work, step: Step) -> Step:
    name = work.name
    if step.kind == "transaction":
        problem = "has committed, but may have lost an on_commit hook or changes in another session"
        raise blocked("unrepeatable", problem, name)
    if not _has_key(work, step):
        raise blocked("unrepeatable", "may have taken effect, and cannot be repeated", name)
    if step.age_ms >= _REPEATABLE_SHARE * store.header.provider_ms:
        raise blocked("expired", "is so old that its provider may have forgotten the key", name)
    if step.started_by != store.id:  # MySQL would not count an adopted step's row as changed.
        await store.hold("restart", name=name)
    store.note_start(name, step.kind, step.provider_key)
    return await work.call(step.provider_key)


async def _obey(store: Store, work: Work, step: Step, decision: Decision) -> Step | None:
    """Return None if the step or the journal's holder has changed since it was loaded."""
    name, has_key = work.name, _has_key(work, step)
    match decision.action:
        case "happened" if text := _result(work, decision):
            is_applied = await _apply(store, decision, "settle", result=text)
            return store.note_result(name, text) if is_applied else None
        case "again" if has_key and step.kind == "keyed_call":
            key = step.provider_key
        case "again":
            if not await _apply(store, decision, "forget"):
                return None
            del store.rows[name]
            return await work.run_new(store)
        case "new_key" if has_key:
            key = provider_key(store.entry.key, store.entry.began, f"{name}\n{decision.start}")
        case _:
            raise _refusal(store, "decision", f"{decision.action!r} does not suit it", name)
    if not await _apply(store, decision, "renew", provider_key=key):
        return None
    store.note_start(name, "keyed_call", key)
    return await work.call(key)


async def _apply(store: Store, decision: Decision, statement: str, **values: str | None) -> bool:
    try:
        reply = await store.run(statement, None, name=decision.step, start=decision.start, **values)
    except MigrationError as advice:
        raise _refusal(store, "migration", str(advice), decision.step) from advice
    if reply.changed:
        store.verdict = "applied"
    return bool(reply.changed)


def _refusal(store: Store, reason: str, problem: str, step: str) -> BlockedError:
    store.verdict = "refused"
    return blocked(reason, f"refuses the operator's decision: {problem}", step)


def _has_key(work: Work, step: Step) -> bool:
    return {work.kind, step.kind} <= _REPEATABLE and bool(step.provider_key)


def _result(work: Work, decision: Decision) -> str | None:
    """A result can never be replaced, so one that the step cannot return must not be recorded."""
    try:
        text = entered_text(base64.urlsafe_b64decode(f"{decision.result}==").decode())
        work.check(text)
    except Exception:
        return None
    return text
