/** The statements of the journal contract, which sdk/docs/contract.md explains. */

/** Creates the tables in PostgreSQL. Add it to your migrations, or call `createTables`. */
export const SCHEMA: string = `
CREATE TABLE IF NOT EXISTS oncegate_journals (
    journal_key varchar(128) PRIMARY KEY,
    began bigint NOT NULL,
    since bigint NOT NULL,
    digest varchar(128) NOT NULL,
    state varchar(16) NOT NULL,
    holder varchar(64),
    retention_ms bigint NOT NULL,
    expires_at bigint NOT NULL
);
CREATE INDEX IF NOT EXISTS oncegate_journals_expiry ON oncegate_journals (expires_at);
CREATE TABLE IF NOT EXISTS oncegate_steps (
    journal_key varchar(128) NOT NULL,
    began bigint NOT NULL,
    name varchar(128) NOT NULL,
    kind varchar(16) NOT NULL,
    started_by varchar(64) NOT NULL,
    started_at bigint NOT NULL,
    result text,
    provider_key varchar(255),
    error text,
    parent varchar(128),
    payload varchar(64),
    PRIMARY KEY (journal_key, began, name),
    FOREIGN KEY (journal_key) REFERENCES oncegate_journals (journal_key) ON DELETE CASCADE
);
CREATE TABLE IF NOT EXISTS oncegate_database (id integer PRIMARY KEY, token varchar(32) NOT NULL);
CREATE TABLE IF NOT EXISTS oncegate_marks (
    mark varchar(300) PRIMARY KEY,
    attempt varchar(64) NOT NULL,
    UNIQUE (attempt, mark),
    CONSTRAINT oncegate_step_must_not_commit FOREIGN KEY (attempt) REFERENCES oncegate_marks (mark)
        DEFERRABLE INITIALLY DEFERRED
);
`;

/** Adds the columns that older tables lack. */
export const MIGRATION = `
ALTER TABLE oncegate_steps ADD COLUMN provider_key varchar(255);
ALTER TABLE oncegate_steps ADD COLUMN error text;
ALTER TABLE oncegate_steps ADD COLUMN parent varchar(128);
ALTER TABLE oncegate_steps ADD COLUMN payload varchar(64);
`;

export const IDENTIFY = `
SELECT DATABASE_ID`;

export const LOCATE = `
SELECT DATABASE_ID, j.since, j.digest FROM (SELECT 1) AS one
LEFT JOIN oncegate_journals j ON j.journal_key = :key`;

export const ENROLL = `
INSERT INTO oncegate_database (id, token) VALUES (1, :attempt) ON CONFLICT DO NOTHING`;

export const CREATE = `
INSERT INTO oncegate_journals
    (journal_key, began, since, digest, state, holder, retention_ms, expires_at)
SELECT :key, :since, :since, :digest, 'open', :attempt, :retention_ms, :expires_at
WHERE NOW_MS < :expires_at
ON CONFLICT DO NOTHING`;

export const REVIVE = `
UPDATE oncegate_journals SET state = 'open', holder = NULL, since = :since
WHERE journal_key = :key AND digest = :digest AND state = 'finished' AND since < :since`;

export const TAKE_OVER = `
UPDATE oncegate_journals
SET holder = :attempt, since = :since, retention_ms = :retention_ms,
    expires_at = GREATEST(expires_at, :expires_at)
WHERE journal_key = :key AND digest = :digest AND since <= :since
    AND (state = 'open' OR (state = 'finished' AND (since = :since OR :restored = 1)))`;

export const REPLACE = `
UPDATE oncegate_journals
SET holder = :attempt, began = :since, since = :since, digest = :digest, state = 'open',
    retention_ms = :retention_ms, expires_at = :expires_at
WHERE journal_key = :key AND state <> 'open' AND since < :since AND :restored = 0`;

export const CLEAR = `
DELETE FROM oncegate_steps WHERE journal_key = :key AND began < :since`;

export const LOAD = `
SELECT j.holder, j.state, j.began, j.since, j.digest,
    s.name, s.kind, s.result, NOW_MS - s.started_at AS age_ms, s.started_by
FROM oncegate_journals j
LEFT JOIN oncegate_steps s ON s.journal_key = j.journal_key AND s.began = j.began
WHERE j.journal_key = :key
ORDER BY s.started_at, s.name`;

export const DETAILS = `
SELECT name, provider_key, error FROM oncegate_steps WHERE journal_key = :key AND began = :began`;

export const START = `
INSERT INTO oncegate_steps (journal_key, began, name, kind, started_by, started_at)
SELECT journal_key, began, :name, :kind, holder, NOW_MS FROM oncegate_journals
WHERE journal_key = :key AND holder = :attempt AND state = 'open'
FOR UPDATE`;

export const START_WITH = `
INSERT INTO oncegate_steps
    (journal_key, began, name, kind, started_by, started_at, provider_key, error)
SELECT journal_key, began, :name, :kind, holder, NOW_MS, :provider_key, :error
FROM oncegate_journals
WHERE journal_key = :key AND holder = :attempt AND state = 'open'
FOR UPDATE`;

export const ADOPT = `
INSERT INTO oncegate_steps (journal_key, began, name, kind, started_by, started_at, provider_key)
SELECT journal_key, began, :name, :kind, :start, began, :provider_key FROM oncegate_journals
WHERE journal_key = :key AND holder = :attempt AND state = 'open'
FOR UPDATE`;

export const RECORD = `
UPDATE oncegate_steps SET result = :result
WHERE journal_key = :key AND began = :began AND name = :name AND result IS NULL`;

export const RESULT = `
SELECT result FROM oncegate_steps WHERE journal_key = :key AND began = :began AND name = :name`;

export const FAIL = `
UPDATE oncegate_steps SET kind = 'failed', error = :error, provider_key = :provider_key
WHERE journal_key = :key AND began = :began AND name = :name AND result IS NULL
    AND EXISTS (
        SELECT 1 FROM oncegate_journals
        WHERE journal_key = :key AND holder = :attempt AND state = 'open' FOR UPDATE
    )`;

export const WITHDRAW = `
DELETE FROM oncegate_steps
WHERE journal_key = :key AND began = :began AND name = :name
    AND started_by = :attempt AND result IS NULL`;

export const RESTART = `
UPDATE oncegate_steps SET started_by = :attempt
WHERE journal_key = :key AND began = :began AND name = :name
    AND EXISTS (
        SELECT 1 FROM oncegate_journals
        WHERE journal_key = :key AND holder = :attempt AND state = 'open' FOR UPDATE
    )`;

export const SETTLE = `
UPDATE oncegate_steps SET result = :result
WHERE journal_key = :key AND began = :began AND name = :name
    AND started_by = :start AND result IS NULL AND kind <> 'failed'
    AND EXISTS (
        SELECT 1 FROM oncegate_journals
        WHERE journal_key = :key AND holder = :attempt AND state = 'open' FOR UPDATE
    )`;

export const RENEW = `
UPDATE oncegate_steps
SET kind = 'keyed_call', provider_key = :provider_key, started_by = :attempt, started_at = NOW_MS
WHERE journal_key = :key AND began = :began AND name = :name
    AND started_by = :start AND result IS NULL AND kind <> 'failed'
    AND EXISTS (
        SELECT 1 FROM oncegate_journals
        WHERE journal_key = :key AND holder = :attempt AND state = 'open' FOR UPDATE
    )`;

export const FORGET = `
DELETE FROM oncegate_steps
WHERE journal_key = :key AND began = :began AND name = :name
    AND started_by = :start AND result IS NULL AND kind <> 'failed'
    AND EXISTS (
        SELECT 1 FROM oncegate_journals
        WHERE journal_key = :key AND holder = :attempt AND state = 'open' FOR UPDATE
    )`;

export const LIMIT = `
SELECT set_config('idle_in_transaction_session_timeout', :idle_ms, true)`;

export const CONFIRM = `
SELECT kind FROM oncegate_steps
WHERE journal_key = :key AND began = :began AND name = :name AND started_by = :attempt`;

export const MARK = `
INSERT INTO oncegate_marks (mark, attempt) VALUES (:mark, :owner) ON CONFLICT DO NOTHING`;

export const GUARD = `
DECLARE oncegate_guard CURSOR WITH HOLD
FOR SELECT current_setting('oncegate_step_must_not_commit')`;

export const UNGUARD = `
CLOSE oncegate_guard`;

export const UNMARK = `
DELETE FROM oncegate_marks WHERE mark = :mark AND attempt = :owner`;

export const LEFT_MARK = `
SELECT attempt FROM oncegate_marks WHERE mark = :mark`;

export const FENCE = `
INSERT INTO oncegate_steps (journal_key, began, name, kind, started_by, started_at, result)
SELECT journal_key, began, :name, 'transaction', holder, NOW_MS, :result FROM oncegate_journals
WHERE journal_key = :key AND holder = :attempt AND state = 'open'
FOR UPDATE`;

export const NESTED = `
SELECT name, parent, payload FROM oncegate_steps
WHERE journal_key = :key AND began = :began AND parent IS NOT NULL`;

export const FINISH = `
UPDATE oncegate_journals
SET state = 'finished', holder = NULL, expires_at = GREATEST(expires_at, NOW_MS + retention_ms)
WHERE journal_key = :key AND holder = :attempt`;

export const PRUNE = `
DELETE FROM oncegate_journals
WHERE state <> 'open' AND expires_at < :now AND journal_key IN (
    SELECT journal_key FROM (
        SELECT journal_key FROM oncegate_journals
        WHERE state <> 'open' AND expires_at < :now LIMIT 1000
    ) AS expired
)`;

export const CLOSE = `
UPDATE oncegate_journals
SET state = 'closed', holder = NULL, expires_at = GREATEST(expires_at, NOW_MS + retention_ms)
WHERE journal_key = :key AND state = 'open'`;

export const DISCARD = `
DELETE FROM oncegate_steps
WHERE journal_key = :key AND began = :began AND name = :name AND result IS NULL
    AND EXISTS (
        SELECT 1 FROM oncegate_journals WHERE journal_key = :key AND state = 'closed' FOR UPDATE
    )`;

export const REOPEN = `
UPDATE oncegate_journals SET state = 'open' WHERE journal_key = :key AND state = 'closed'`;

export const NOW = `
SELECT NOW_MS AS now`;

export const COLUMNS = `
SELECT CAST(attname AS text) AS name FROM pg_attribute
WHERE attrelid = to_regclass(:table)`;

export const LIMIT_LOCK = `
SELECT set_config('lock_timeout', '2s', true)`;

export const LOCK_SCHEMA = `
SELECT 1 FROM pg_advisory_xact_lock(hashtext('oncegate_journals'))`;
