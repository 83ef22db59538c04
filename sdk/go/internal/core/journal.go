package core

import (
	"context"
	"database/sql"
	"encoding/json"
	"log/slog"
	"strings"
	"time"
)

// Journal has the fields of the public type, whose pointers convert to it.
type Journal struct {
	DB          *sql.DB
	IdleTimeout time.Duration
	Logger      *slog.Logger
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

// StepRecord has the fields of the public type, to which it converts.
type StepRecord struct {
	Name, Kind, ProviderKey string
	Result                  json.RawMessage
	Age                     time.Duration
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

func (j *Journal) Prune(ctx context.Context) (total int64, err error) {
	var now int64
	err = j.pool().scan(ctx, sqlNow, nil, &now)
	for deleted := int64(1); err == nil && deleted > 0; total += deleted {
		deleted, err = j.pool().run(ctx, sqlPrune, Object{"now": now})
	}
	return total, err
}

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

func (j *Journal) Reopen(ctx context.Context, request string) error {
	return j.setState(ctx, request, sqlReopen)
}

func (j *Journal) Resolve(ctx context.Context, request, step string, result any) error {
	encoded, err := Marshal("result", result)
	if err != nil {
		return Errorf(ErrJournal, "the result is not JSON: %w", err)
	}
	return j.repair(ctx, request, sqlRecord, Object{"name": step, "result": string(encoded)})
}

func (j *Journal) Discard(ctx context.Context, request, step string) error {
	return j.repair(ctx, request, sqlDiscard, Object{"name": step})
}

func (j *Journal) existing(ctx context.Context, request string) (*JournalRecord, error) {
	record, err := j.Inspect(ctx, request)
	if err == nil && record == nil {
		err = Errorf(ErrJournal, "there is no journal for %q", request)
	}
	return record, err
}

func (j *Journal) setState(ctx context.Context, request string, change statement) error {
	record, err := j.existing(ctx, request)
	if err == nil {
		_, err = j.pool().run(ctx, change, Object{"key": record.key})
	}
	return err
}

func (j *Journal) repair(ctx context.Context, request string, change statement, step Object) error {
	record, err := j.existing(ctx, request)
	if err != nil {
		return err
	}
	if record.State != "closed" {
		return Errorf(ErrJournal, "the journal is %s, but must be closed", record.State)
	}
	step["key"], step["began"] = record.key, record.began
	isChanged, err := j.pool().changes(ctx, change, step)
	if err == nil && !isChanged {
		err = Errorf(ErrJournal, "the step %q has not started, or has a result", step["name"])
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
	err := db.each(ctx, sqlLoad, Object{"key": r.key}, func() {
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
	return db.each(ctx, sqlDetails, Object{"key": r.key, "began": r.began}, func() {
		step := r.step(name.String)
		if step != nil && sentKey.Valid {
			step.ProviderKey = sentKey.String
		}
		if step != nil && step.Kind == kindFailed {
			r.Errors[step.Name] = final
		}
	}, &name, &sentKey, &final)
}
