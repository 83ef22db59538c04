package core

const JournalSchema = `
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
`

const JournalSchemaMySQL = `
CREATE TABLE IF NOT EXISTS oncegate_journals (
    journal_key varchar(128) PRIMARY KEY,
    began bigint NOT NULL,
    since bigint NOT NULL,
    digest varchar(128) NOT NULL,
    state varchar(16) NOT NULL,
    holder varchar(64),
    retention_ms bigint NOT NULL,
    expires_at bigint NOT NULL,
    INDEX oncegate_journals_expiry (expires_at)
) ENGINE = InnoDB DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin;
CREATE TABLE IF NOT EXISTS oncegate_steps (
    journal_key varchar(128) NOT NULL,
    began bigint NOT NULL,
    name varchar(128) NOT NULL,
    kind varchar(16) NOT NULL,
    started_by varchar(64) NOT NULL,
    started_at bigint NOT NULL,
    result longtext,
    provider_key varchar(255),
    error longtext,
    parent varchar(128),
    payload varchar(64),
    PRIMARY KEY (journal_key, began, name),
    FOREIGN KEY (journal_key) REFERENCES oncegate_journals (journal_key) ON DELETE CASCADE
) ENGINE = InnoDB DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin;
CREATE TABLE IF NOT EXISTS oncegate_database (
    id integer PRIMARY KEY,
    token varchar(32) NOT NULL
) ENGINE = InnoDB DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin;
CREATE TABLE IF NOT EXISTS oncegate_marks (
    mark varchar(300) PRIMARY KEY,
    attempt varchar(64) NOT NULL
) ENGINE = InnoDB DEFAULT CHARSET = utf8mb4 COLLATE = utf8mb4_bin;
`

const sqlAddColumns = `
ALTER TABLE oncegate_steps ADD COLUMN provider_key varchar(255);
ALTER TABLE oncegate_steps ADD COLUMN error text;
ALTER TABLE oncegate_steps ADD COLUMN parent varchar(128);
ALTER TABLE oncegate_steps ADD COLUMN payload varchar(64);`

// The statements of the journal contract, which sdk/docs/contract.md explains.
const (
	sqlCreate statement = `
INSERT INTO oncegate_journals
    (journal_key, began, since, digest, state, holder, retention_ms, expires_at)
SELECT :key, :since, :since, :digest, 'open', :attempt, :retention_ms, :expires_at
WHERE NOW_MS < :expires_at
ON CONFLICT DO NOTHING`

	sqlTakeOver statement = `
UPDATE oncegate_journals
SET holder = :attempt, since = :since, retention_ms = :retention_ms,
    expires_at = GREATEST(expires_at, :expires_at)
WHERE journal_key = :key AND digest = :digest AND since <= :since
    AND (state = 'open' OR (state = 'finished' AND (since = :since OR :restored = 1)))`

	sqlReplace statement = `
UPDATE oncegate_journals
SET holder = :attempt, began = :since, since = :since, digest = :digest, state = 'open',
    retention_ms = :retention_ms, expires_at = :expires_at
WHERE journal_key = :key AND state <> 'open' AND since < :since AND :restored = 0`

	sqlClear statement = `
DELETE FROM oncegate_steps WHERE journal_key = :key AND began < :since`

	sqlLoad statement = `
SELECT j.holder, j.state, j.began, j.since, j.digest,
    s.name, s.kind, s.result, NOW_MS - s.started_at AS age_ms, s.started_by
FROM oncegate_journals j
LEFT JOIN oncegate_steps s ON s.journal_key = j.journal_key AND s.began = j.began
WHERE j.journal_key = :key
ORDER BY s.started_at, s.name`

	sqlStart statement = `
INSERT INTO oncegate_steps (journal_key, began, name, kind, started_by, started_at)
SELECT journal_key, began, :name, :kind, holder, NOW_MS FROM oncegate_journals
WHERE journal_key = :key AND holder = :attempt AND state = 'open'
FOR UPDATE`

	sqlRevive statement = `
UPDATE oncegate_journals SET state = 'open', holder = NULL, since = :since
WHERE journal_key = :key AND digest = :digest AND state = 'finished' AND since < :since`

	sqlDetails statement = `
SELECT name, provider_key, error FROM oncegate_steps WHERE journal_key = :key AND began = :began`

	sqlStartWith statement = `
INSERT INTO oncegate_steps
    (journal_key, began, name, kind, started_by, started_at, provider_key, error)
SELECT journal_key, began, :name, :kind, holder, NOW_MS, :provider_key, :error
FROM oncegate_journals
WHERE journal_key = :key AND holder = :attempt AND state = 'open'
FOR UPDATE`

	sqlFail statement = `
UPDATE oncegate_steps SET kind = 'failed', error = :error, provider_key = :provider_key
WHERE journal_key = :key AND began = :began AND name = :name AND result IS NULL
    AND EXISTS (
        SELECT 1 FROM oncegate_journals
        WHERE journal_key = :key AND holder = :attempt AND state = 'open' FOR UPDATE
    )`

	sqlRestart statement = `
UPDATE oncegate_steps SET started_by = :attempt
WHERE journal_key = :key AND began = :began AND name = :name
    AND EXISTS (
        SELECT 1 FROM oncegate_journals
        WHERE journal_key = :key AND holder = :attempt AND state = 'open' FOR UPDATE
    )`

	sqlSettle statement = `
UPDATE oncegate_steps SET result = :result
WHERE journal_key = :key AND began = :began AND name = :name
    AND started_by = :start AND result IS NULL AND kind <> 'failed'
    AND EXISTS (
        SELECT 1 FROM oncegate_journals
        WHERE journal_key = :key AND holder = :attempt AND state = 'open' FOR UPDATE
    )`

	sqlRenew statement = `
UPDATE oncegate_steps
SET kind = 'keyed_call', provider_key = :provider_key, started_by = :attempt, started_at = NOW_MS
WHERE journal_key = :key AND began = :began AND name = :name
    AND started_by = :start AND result IS NULL AND kind <> 'failed'
    AND EXISTS (
        SELECT 1 FROM oncegate_journals
        WHERE journal_key = :key AND holder = :attempt AND state = 'open' FOR UPDATE
    )`

	sqlForget statement = `
DELETE FROM oncegate_steps
WHERE journal_key = :key AND began = :began AND name = :name
    AND started_by = :start AND result IS NULL AND kind <> 'failed'
    AND EXISTS (
        SELECT 1 FROM oncegate_journals
        WHERE journal_key = :key AND holder = :attempt AND state = 'open' FOR UPDATE
    )`

	sqlRecord statement = `
UPDATE oncegate_steps SET result = :result
WHERE journal_key = :key AND began = :began AND name = :name AND result IS NULL`

	sqlResult statement = `
SELECT result FROM oncegate_steps WHERE journal_key = :key AND began = :began AND name = :name`

	sqlWithdraw statement = `
DELETE FROM oncegate_steps
WHERE journal_key = :key AND began = :began AND name = :name
    AND started_by = :attempt AND result IS NULL`

	sqlLimit statement = `
SELECT set_config('idle_in_transaction_session_timeout', :idle_ms, true)`

	sqlFinish statement = `
UPDATE oncegate_journals
SET state = 'finished', holder = NULL, expires_at = GREATEST(expires_at, NOW_MS + retention_ms)
WHERE journal_key = :key AND holder = :attempt`

	sqlPrune statement = `
DELETE FROM oncegate_journals
WHERE state <> 'open' AND expires_at < :now AND journal_key IN (
    SELECT journal_key FROM (
        SELECT journal_key FROM oncegate_journals
        WHERE state <> 'open' AND expires_at < :now LIMIT 1000
    ) AS expired
)`

	sqlClose statement = `
UPDATE oncegate_journals
SET state = 'closed', holder = NULL, expires_at = GREATEST(expires_at, NOW_MS + retention_ms)
WHERE journal_key = :key AND state = 'open'`

	sqlDiscard statement = `
DELETE FROM oncegate_steps
WHERE journal_key = :key AND began = :began AND name = :name AND result IS NULL
    AND EXISTS (
        SELECT 1 FROM oncegate_journals WHERE journal_key = :key AND state = 'closed' FOR UPDATE
    )`

	sqlReopen statement = `
UPDATE oncegate_journals SET state = 'open' WHERE journal_key = :key AND state = 'closed'`

	sqlIdentify statement = `
SELECT DATABASE_ID`

	sqlLocate statement = `
SELECT DATABASE_ID, j.since, j.digest FROM (SELECT 1) AS one
LEFT JOIN oncegate_journals j ON j.journal_key = :key`

	sqlEnroll statement = `
INSERT INTO oncegate_database (id, token) VALUES (1, :attempt) ON CONFLICT DO NOTHING`

	sqlAdopt statement = `
INSERT INTO oncegate_steps (journal_key, began, name, kind, started_by, started_at, provider_key)
SELECT journal_key, began, :name, :kind, :start, began, :provider_key FROM oncegate_journals
WHERE journal_key = :key AND holder = :attempt AND state = 'open'
FOR UPDATE`

	sqlConfirm statement = `
SELECT kind FROM oncegate_steps
WHERE journal_key = :key AND began = :began AND name = :name AND started_by = :attempt`

	sqlMark statement = `
INSERT INTO oncegate_marks (mark, attempt) VALUES (:mark, :owner) ON CONFLICT DO NOTHING`

	sqlGuard statement = `
DECLARE oncegate_guard CURSOR WITH HOLD FOR SELECT current_setting('oncegate_step_must_not_commit')`

	sqlUnguard statement = `
CLOSE oncegate_guard`

	sqlUnmark statement = `
DELETE FROM oncegate_marks WHERE mark = :mark AND attempt = :owner`

	sqlFence statement = `
INSERT INTO oncegate_steps (journal_key, began, name, kind, started_by, started_at, result)
SELECT journal_key, began, :name, 'transaction', holder, NOW_MS, :result FROM oncegate_journals
WHERE journal_key = :key AND holder = :attempt AND state = 'open'
FOR UPDATE`

	sqlNested statement = `
SELECT name, parent, payload FROM oncegate_steps
WHERE journal_key = :key AND began = :began AND parent IS NOT NULL`

	sqlCountMarks statement = `
SELECT count(*) FROM oncegate_marks WHERE mark = :mark`

	sqlNow statement = `
SELECT NOW_MS AS now`

	sqlColumns statement = `
SELECT attname FROM pg_attribute WHERE attrelid = to_regclass(:table)`

	sqlColumnsMySQL statement = `
SELECT column_name FROM information_schema.columns
WHERE table_schema = DATABASE() AND table_name = :table`

	sqlLockSchema statement = `
SELECT pg_advisory_xact_lock(hashtext('oncegate_journals'))`
)

// The expression that WRITES stands for.
const (
	sqlWrites = `
(SELECT CASE WHEN every(relkind = 'r' AND relam = 2 AND relname <> 'pg_dist_partition')
    THEN CAST(sum(pg_stat_get_xact_tuples_inserted(oid) + pg_stat_get_xact_tuples_updated(oid)
        + pg_stat_get_xact_tuples_deleted(oid)) AS text) END
FROM pg_catalog.pg_class
WHERE relkind IN ('r', 'f') AND relname NOT IN ('oncegate_steps', 'oncegate_marks')
    AND current_setting('track_counts') = 'on'
    AND (SELECT pg_relation_size('pg_catalog.pg_class')) <= 2097152)`
)

// Parts of the statements that open and end a transaction step in PostgreSQL.
const (
	sqlProvenKind statement = `
CASE WHEN WRITES = current_setting('oncegate.writes', true) THEN 'read' ELSE 'transaction' END`

	sqlKindIfDone statement = `
SELECT kind FROM done`

	// Without a row, this divides by zero, so that a COMMIT in the same round trip is skipped.
	sqlKindOrFailure statement = `
SELECT max(kind) FROM done HAVING 1 / count(*) = 1`

	// sqlUnrecorded stands in for a step's first and last statements if there is no journal.
	sqlUnrecorded statement = `
SELECT 'transaction'`
)

// MySQL has these settings only for whole sessions.
const (
	// A deadlock ends the transaction. With autocommit, the work's next write would commit alone.
	sqlLimitMySQL = `
SET @oncegate_saved = @@session.wait_timeout, @oncegate_autocommit = @@session.autocommit,
    SESSION wait_timeout = %d, SESSION autocommit = 0`

	sqlRestoreMySQL = `
SET SESSION wait_timeout = @oncegate_saved, SESSION autocommit = @oncegate_autocommit`

	sqlLimitLocksMySQL = `
SET @oncegate_saved = @@session.lock_wait_timeout, SESSION lock_wait_timeout = 2`
)
