package oncegate

import (
	"context"
	"database/sql"
	"encoding/json"
	"log/slog"
	"strings"
	"time"
)

// Journal records a handler's steps in the application's PostgreSQL, MySQL or MariaDB database, so
// that a request of an operation with on_unknown = "resume" can run again after a crash without
// repeating an effect. It is safe for concurrent use, and needs no access to the cluster.
type Journal struct {
	// DB is a pool of connections to the primary, with any driver. Open one for the journal alone,
	// so that handlers that hold a connection cannot starve it.
	DB *sql.DB
	// IdleTimeout is how long a [Transaction] step may pause between statements before the
	// database ends it, so that another attempt can take over. The default is 10 seconds. A step
	// with calls gets at least two minutes.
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
	// Errors has the final error of each "failed" step, by its name.
	Errors map[string]json.RawMessage

	holder       sql.NullString
	key, digest  string
	began, since int64
	// starts has the attempt that last started each step.
	starts map[string]string
	// writes has the names of the rows of kindWrites, which are no steps.
	writes []string
}

// StepRecord is a step that has started.
type StepRecord struct {
	Name string
	// Kind is "call", "keyed_call", "call_once", "transaction", or "failed" after a final error.
	Kind string
	// ProviderKey is the idempotency key that a [Call] has sent.
	ProviderKey string
	// Result is nil while the step's outcome is unknown, and after a final error.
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

func (r *JournalRecord) outcome(name string) outcome {
	if step := r.step(name); step != nil {
		return outcome{step.Result, r.Errors[name]}
	}
	return outcome{}
}

// Prune deletes the finished and closed journals whose retention has passed, and counts them.
func (j *Journal) Prune(ctx context.Context) (total int64, err error) {
	var now int64
	err = j.pool().scan(ctx, sqlNow, nil, &now)
	for deleted := int64(1); err == nil && deleted > 0; total += deleted {
		deleted, err = j.pool().run(ctx, sqlPrune, object{"now": now})
	}
	return total, err
}

// Inspect returns a request's journal, or nil if it has none. Here and in the other methods for
// operators, request is the whole value of the Idempotency-Journal header, or only its key.
func (j *Journal) Inspect(ctx context.Context, request string) (*JournalRecord, error) {
	key := request
	if strings.HasPrefix(request, `"`) {
		parsed, err := parseJournalRequest(request)
		if err != nil {
			return nil, err
		}
		key = parsed.key
	}
	record, err := j.load(ctx, key)
	if record == nil {
		return nil, err
	}
	for i, step := range record.Steps {
		if step.Kind == kindRead { // Released programs know this step as a transaction.
			record.Steps[i].Kind = kindTransaction
		}
	}
	return record, nil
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
			_, err = j.pool().run(ctx, next, values)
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
		_, err = j.pool().run(ctx, change, object{"key": record.key})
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
	isChanged, err := j.pool().changes(ctx, change, step)
	if err == nil && !isChanged {
		err = errorf(ErrJournal, "the step %q has not started, or has a result", step["name"])
	}
	return err
}

func (j *Journal) load(ctx context.Context, key string) (record *JournalRecord, err error) {
	err = j.pool().use(ctx, func(db session) error {
		record = &JournalRecord{key: key, starts: map[string]string{}}
		return record.read(ctx, db)
	})
	if err != nil || record.State == "" {
		return nil, err
	}
	return record, nil
}

func (r *JournalRecord) read(ctx context.Context, db session) error {
	var name, kind, start, sentKey sql.NullString
	var result, final []byte
	var ms sql.NullInt64
	hasDetails := false
	err := db.each(ctx, sqlLoad, object{"key": r.key}, func() {
		step := StepRecord{Name: name.String, Kind: kind.String, Result: result}
		step.Age = time.Duration(ms.Int64) * time.Millisecond
		if step.Kind == kindCall {
			step.ProviderKey = providerKey(r.key, r.began, step.Name)
		}
		if step.Kind == kindWrites {
			r.writes = append(r.writes, step.Name)
		} else if name.Valid {
			r.Steps, r.starts[step.Name] = append(r.Steps, step), start.String
		}
		hasDetails = hasDetails || step.Kind == kindKeyedCall || step.Kind == kindFailed
	}, &r.holder, &r.State, &r.began, &r.since, &r.digest, &name, &kind, &result, &ms, &start)
	if err != nil || !hasDetails {
		return err
	}
	r.Errors = map[string]json.RawMessage{}
	return db.each(ctx, sqlDetails, object{"key": r.key, "began": r.began}, func() {
		step := r.step(name.String)
		if step != nil && sentKey.Valid {
			step.ProviderKey = sentKey.String
		}
		if step != nil && step.Kind == kindFailed {
			r.Errors[step.Name] = final
		}
	}, &name, &sentKey, &final)
}
