package oncegate

import (
	"context"
	"database/sql"
	"encoding/json"
	"log/slog"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// Journal records a handler's steps in the application's PostgreSQL database, so that a request of
// an operation with on_unknown = "resume" can run again after a crash without repeating an effect.
// It is safe for concurrent use, and needs no access to the cluster.
type Journal struct {
	// DB is the application's pool of connections to the primary, with any driver.
	DB *sql.DB
	// IdleTimeout is how long a [Transaction] step may pause between statements before the
	// database ends it, so that another attempt can take over. The default is 10 seconds.
	IdleTimeout time.Duration
	// Logger receives the failures that no caller sees. The default is [slog.Default].
	Logger *slog.Logger
}

// JournalRecord is the journal of one request.
type JournalRecord struct {
	// State is "open", "finished" by an attempt, or "closed" by [Journal.Close].
	State string
	// Steps are in the order in which they started.
	Steps []StepRecord

	holder       sql.NullString
	key, digest  string
	began, since int64
}

// StepRecord is a step that has started.
type StepRecord struct {
	Name string
	// Kind is "call", "call_once" or "transaction".
	Kind string
	// ProviderKey is the idempotency key of a "call".
	ProviderKey string
	// Result is nil while the step's outcome is unknown.
	Result json.RawMessage
	// Age is the time since the step started.
	Age time.Duration
}

func (r *JournalRecord) step(name string) *StepRecord {
	for i := range r.Steps {
		if r.Steps[i].Name == name {
			return &r.Steps[i]
		}
	}
	return nil
}

// CreateTables applies [JournalSchema] if the tables are missing. Replicas may call it together.
func (j *Journal) CreateTables(ctx context.Context) error {
	return j.transact(ctx, func(tx *sql.Tx) error {
		exists, err := sqlHasTables.changes(ctx, tx, nil)
		if err == nil && !exists {
			_, err = (sqlLockSchema + ";" + JournalSchema).run(ctx, tx, nil)
		}
		return err
	})
}

// Prune deletes the finished and closed journals whose retention has passed, and counts them.
func (j *Journal) Prune(ctx context.Context) (total int64, err error) {
	var now int64
	err = sqlNow.scan(ctx, j.DB, nil, &now)
	for deleted := int64(1); err == nil && deleted > 0; total += deleted {
		deleted, err = sqlPrune.run(ctx, j.DB, object{"now": now})
	}
	return total, err
}

// Inspect returns a request's journal, or nil if it has none. Here and in the other methods for
// operators, request is the whole value of the Idempotency-Journal header, or only its key.
func (j *Journal) Inspect(ctx context.Context, request string) (*JournalRecord, error) {
	if !strings.HasPrefix(request, `"`) {
		return j.load(ctx, request)
	}
	parsed, err := parseJournalRequest(request)
	if err != nil {
		return nil, err
	}
	return j.load(ctx, parsed.key)
}

// Close stops every attempt of a request from starting a step or finishing. Given the whole header
// value, it also stops a handler that has not created its journal yet.
func (j *Journal) Close(ctx context.Context, request string) error {
	if !strings.HasPrefix(request, `"`) {
		return j.setState(ctx, request, sqlClose)
	}
	parsed, err := parseJournalRequest(request)
	if err != nil {
		return err
	}
	values, err := parsed.newAttempt()
	for _, next := range []statement{sqlCreate, sqlReplace, sqlClose} {
		if err == nil {
			_, err = next.run(ctx, j.DB, values)
		}
	}
	return err
}

// Reopen lets the next attempt continue a closed journal.
func (j *Journal) Reopen(ctx context.Context, request string) error {
	return j.setState(ctx, request, sqlReopen)
}

// Resolve records the result of a blocked step that took effect. The journal must be closed.
func (j *Journal) Resolve(ctx context.Context, request, step string, result any) error {
	encoded, err := marshal(result)
	if err != nil {
		return errorf(ErrJournal, "the result is not JSON: %w", err)
	}
	return j.repair(ctx, request, sqlRecord, object{"name": step, "result": string(encoded)})
}

// Discard forgets a blocked step that had no effect, so that the next attempt makes the call. The
// journal must be closed, and the process that started the step must have ended.
func (j *Journal) Discard(ctx context.Context, request, step string) error {
	return j.repair(ctx, request, sqlDiscard, object{"name": step})
}

func (j *Journal) existing(ctx context.Context, request string) (*JournalRecord, error) {
	record, err := j.Inspect(ctx, request)
	if err == nil && record == nil {
		err = errorf(ErrJournal, "there is no journal for %q", request)
	}
	return record, err
}

func (j *Journal) setState(ctx context.Context, request string, change statement) error {
	record, err := j.existing(ctx, request)
	if err == nil {
		_, err = change.run(ctx, j.DB, object{"key": record.key})
	}
	return err
}

func (j *Journal) repair(ctx context.Context, request string, change statement, step object) error {
	record, err := j.existing(ctx, request)
	if err != nil {
		return err
	}
	if record.State != "closed" {
		return errorf(ErrJournal, "the journal is %s, but must be closed", record.State)
	}
	step["key"], step["began"] = record.key, record.began
	isChanged, err := change.changes(ctx, j.DB, step)
	if err == nil && !isChanged {
		err = errorf(ErrJournal, "the step %q has not started, or has a result", step["name"])
	}
	return err
}

func (j *Journal) load(ctx context.Context, key string) (*JournalRecord, error) {
	text, arguments := sqlLoad.bind(object{"key": key})
	rows, err := j.DB.QueryContext(ctx, text, arguments...)
	if err != nil {
		return nil, databaseError(err)
	}
	defer rows.Close()
	r := &JournalRecord{key: key}
	for rows.Next() {
		var name, kind sql.NullString
		var result []byte
		var ms sql.NullInt64
		err := rows.Scan(
			&r.holder, &r.State, &r.began, &r.since, &r.digest, &name, &kind, &result, &ms)
		if err != nil {
			return nil, databaseError(err)
		}
		step := StepRecord{Name: name.String, Kind: kind.String, Result: result}
		step.Age = time.Duration(ms.Int64) * time.Millisecond
		if step.Kind == kindCall {
			step.ProviderKey = providerKey(key, r.began, step.Name)
		}
		if name.Valid {
			r.Steps = append(r.Steps, step)
		}
	}
	if rows.Err() != nil || r.State == "" {
		return nil, databaseError(rows.Err())
	}
	return r, nil
}

func (j *Journal) transact(ctx context.Context, work func(*sql.Tx) error) error {
	tx, err := j.DB.BeginTx(ctx, nil)
	if err != nil {
		return databaseError(err)
	}
	defer tx.Rollback() // This does nothing after a commit.
	if err := work(tx); err != nil {
		return err
	}
	return databaseError(tx.Commit())
}

// statement is SQL in the notation of the journal contract, with named parameters.
type statement string

// database is a pool or a transaction.
type database interface {
	ExecContext(context.Context, string, ...any) (sql.Result, error)
	QueryRowContext(context.Context, string, ...any) *sql.Row
}

var placeholder = regexp.MustCompile(`:[a-z_]+`)

func (s statement) bind(values object) (text string, arguments []any) {
	const now = "CAST(extract(epoch FROM clock_timestamp()) * 1000 AS bigint)"
	text = placeholder.ReplaceAllStringFunc(string(s), func(name string) string {
		arguments = append(arguments, values[name[1:]])
		return "$" + strconv.Itoa(len(arguments))
	})
	return strings.ReplaceAll(text, "NOW_MS", now), arguments
}

// run returns the number of rows that the statement changed or selected.
func (s statement) run(ctx context.Context, db database, values object) (int64, error) {
	text, arguments := s.bind(values)
	result, err := db.ExecContext(ctx, text, arguments...)
	if err != nil {
		return 0, databaseError(err)
	}
	count, err := result.RowsAffected()
	return count, databaseError(err)
}

func (s statement) changes(ctx context.Context, db database, values object) (bool, error) {
	count, err := s.run(ctx, db, values)
	return count > 0, err
}

func (s statement) scan(ctx context.Context, db database, values object, into any) error {
	text, arguments := s.bind(values)
	return databaseError(db.QueryRowContext(ctx, text, arguments...).Scan(into))
}

func databaseError(err error) error {
	if err == nil {
		return nil
	}
	return &Error{Kind: ErrJournal, cause: err}
}
