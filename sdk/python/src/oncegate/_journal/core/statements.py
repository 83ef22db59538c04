"""The statements of sdk/docs/contract.md, as PostgreSQL spells them."""

STATEMENTS = {
    "create": """
        INSERT INTO oncegate_journals
            (journal_key, began, since, digest, state, holder, retention_ms, expires_at)
        SELECT :key, :since, :since, :digest, 'open', :attempt, :retention_ms, :expires_at
        WHERE NOW_MS < :expires_at
        ON CONFLICT DO NOTHING
    """,
    "revive": """
        UPDATE oncegate_journals SET state = 'open', holder = NULL, since = :since
        WHERE journal_key = :key AND digest = :digest AND state = 'finished' AND since < :since
    """,
    "take_over": """
        UPDATE oncegate_journals
        SET holder = :attempt, since = :since, retention_ms = :retention_ms,
            expires_at = GREATEST(expires_at, :expires_at)
        WHERE journal_key = :key AND digest = :digest AND since <= :since
            AND (state = 'open' OR (state = 'finished' AND (since = :since OR :restored = 1)))
    """,
    "replace": """
        UPDATE oncegate_journals
        SET holder = :attempt, began = :since, since = :since, digest = :digest, state = 'open',
            retention_ms = :retention_ms, expires_at = :expires_at
        WHERE journal_key = :key AND state <> 'open' AND since < :since AND :restored = 0
    """,
    "clear": """
        DELETE FROM oncegate_steps WHERE journal_key = :key AND began < :since
    """,
    "load": """
        SELECT j.holder, j.state, j.began, j.since, j.digest,
            s.name, s.kind, s.result, NOW_MS - s.started_at AS age_ms, s.started_by
        FROM oncegate_journals j
        LEFT JOIN oncegate_steps s ON s.journal_key = j.journal_key AND s.began = j.began
        WHERE j.journal_key = :key
        ORDER BY s.started_at, s.name
    """,
    "details": """
        SELECT name, provider_key, error FROM oncegate_steps
        WHERE journal_key = :key AND began = :began
    """,
    "start": """
        INSERT INTO oncegate_steps (journal_key, began, name, kind, started_by, started_at)
        SELECT journal_key, began, :name, :kind, holder, NOW_MS FROM oncegate_journals
        WHERE journal_key = :key AND holder = :attempt AND state = 'open'
        FOR UPDATE
    """,
    "start_with": """
        INSERT INTO oncegate_steps
            (journal_key, began, name, kind, started_by, started_at, provider_key, error)
        SELECT journal_key, began, :name, :kind, holder, NOW_MS, :provider_key, :error
        FROM oncegate_journals
        WHERE journal_key = :key AND holder = :attempt AND state = 'open'
        FOR UPDATE
    """,
    "record": """
        UPDATE oncegate_steps SET result = :result
        WHERE journal_key = :key AND began = :began AND name = :name AND result IS NULL
    """,
    "result": """
        SELECT result FROM oncegate_steps
        WHERE journal_key = :key AND began = :began AND name = :name
    """,
    "fail": """
        UPDATE oncegate_steps SET kind = 'failed', error = :error, provider_key = :provider_key
        WHERE journal_key = :key AND began = :began AND name = :name AND result IS NULL
            AND EXISTS (
                SELECT 1 FROM oncegate_journals
                WHERE journal_key = :key AND holder = :attempt AND state = 'open' FOR UPDATE
            )
    """,
    "withdraw": """
        DELETE FROM oncegate_steps
        WHERE journal_key = :key AND began = :began AND name = :name
            AND started_by = :attempt AND result IS NULL
    """,
    "restart": """
        UPDATE oncegate_steps SET started_by = :attempt
        WHERE journal_key = :key AND began = :began AND name = :name
            AND EXISTS (
                SELECT 1 FROM oncegate_journals
                WHERE journal_key = :key AND holder = :attempt AND state = 'open' FOR UPDATE
            )
    """,
    "settle": """
        UPDATE oncegate_steps SET result = :result
        WHERE journal_key = :key AND began = :began AND name = :name
            AND started_by = :start AND result IS NULL AND kind <> 'failed'
            AND EXISTS (
                SELECT 1 FROM oncegate_journals
                WHERE journal_key = :key AND holder = :attempt AND state = 'open' FOR UPDATE
            )
    """,
    "renew": """
        UPDATE oncegate_steps
        SET kind = 'keyed_call', provider_key = :provider_key, started_by = :attempt,
            started_at = NOW_MS
        WHERE journal_key = :key AND began = :began AND name = :name
            AND started_by = :start AND result IS NULL AND kind <> 'failed'
            AND EXISTS (
                SELECT 1 FROM oncegate_journals
                WHERE journal_key = :key AND holder = :attempt AND state = 'open' FOR UPDATE
            )
    """,
    "forget": """
        DELETE FROM oncegate_steps
        WHERE journal_key = :key AND began = :began AND name = :name
            AND started_by = :start AND result IS NULL AND kind <> 'failed'
            AND EXISTS (
                SELECT 1 FROM oncegate_journals
                WHERE journal_key = :key AND holder = :attempt AND state = 'open' FOR UPDATE
            )
    """,
    "limit": """
        SELECT set_config('idle_in_transaction_session_timeout', :idle_ms, true)
    """,
    "finish": """
        UPDATE oncegate_journals
        SET state = 'finished', holder = NULL,
            expires_at = GREATEST(expires_at, NOW_MS + retention_ms)
        WHERE journal_key = :key AND holder = :attempt
    """,
    "prune": """
        DELETE FROM oncegate_journals
        WHERE state <> 'open' AND expires_at < :now AND journal_key IN (
            SELECT journal_key FROM (
                SELECT journal_key FROM oncegate_journals
                WHERE state <> 'open' AND expires_at < :now LIMIT 1000
            ) AS expired
        )
    """,
    "close": """
        UPDATE oncegate_journals
        SET state = 'closed', holder = NULL,
            expires_at = GREATEST(expires_at, NOW_MS + retention_ms)
        WHERE journal_key = :key AND state = 'open'
    """,
    "discard": """
        DELETE FROM oncegate_steps
        WHERE journal_key = :key AND began = :began AND name = :name AND result IS NULL
            AND EXISTS (
                SELECT 1 FROM oncegate_journals
                WHERE journal_key = :key AND state = 'closed' FOR UPDATE
            )
    """,
    "reopen": """
        UPDATE oncegate_journals SET state = 'open' WHERE journal_key = :key AND state = 'closed'
    """,
    "identify": "SELECT DATABASE_ID",
    "locate": """
        SELECT DATABASE_ID, j.since, j.digest FROM (SELECT 1) AS one
        LEFT JOIN oncegate_journals j ON j.journal_key = :key
    """,
    "enroll": """
        INSERT INTO oncegate_database (id, token) VALUES (1, :attempt) ON CONFLICT DO NOTHING
    """,
    "adopt": """
        INSERT INTO oncegate_steps
            (journal_key, began, name, kind, started_by, started_at, provider_key)
        SELECT journal_key, began, :name, :kind, :start, began, :provider_key FROM oncegate_journals
        WHERE journal_key = :key AND holder = :attempt AND state = 'open'
        FOR UPDATE
    """,
    "confirm": """
        SELECT kind FROM oncegate_steps
        WHERE journal_key = :key AND began = :began AND name = :name AND started_by = :attempt
    """,
    "mark": """
        INSERT INTO oncegate_marks (mark, attempt) VALUES (:mark, :owner) ON CONFLICT DO NOTHING
    """,
    "guard": """
        DECLARE oncegate_guard CURSOR WITH HOLD FOR
        SELECT current_setting('oncegate_step_must_not_commit')
    """,
    "unguard": "CLOSE oncegate_guard",
    "unmark": "DELETE FROM oncegate_marks WHERE mark = :mark AND attempt = :owner",
    "fence": """
        INSERT INTO oncegate_steps (journal_key, began, name, kind, started_by, started_at, result)
        SELECT journal_key, began, :name, 'transaction', holder, NOW_MS, :result
        FROM oncegate_journals
        WHERE journal_key = :key AND holder = :attempt AND state = 'open'
        FOR UPDATE
    """,
    "nested": """
        SELECT name, parent, payload FROM oncegate_steps
        WHERE journal_key = :key AND began = :began AND parent IS NOT NULL
    """,
    "now": "SELECT NOW_MS",
    "unfinished": """
        SELECT journal_key FROM oncegate_journals WHERE state = 'open' ORDER BY since LIMIT :limit
    """,
    "columns": "SELECT attname FROM pg_attribute WHERE attrelid = to_regclass('oncegate_steps')",
    "limit_locks": "SET LOCAL lock_timeout = 2000",
    "lock_schema": "SELECT pg_advisory_xact_lock(hashtext('oncegate_journals'))",
}
