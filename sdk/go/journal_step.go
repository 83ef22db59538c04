package oncegate

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"time"
)

const (
	kindCall        = "call"
	kindCallOnce    = "call_once"
	kindTransaction = "transaction"
)

// A CallOption configures a [Call].
type CallOption func(*step)

// WithFallbackKey sets the provider key for a request without a journal. The default is random.
func WithFallbackKey(key string) CallOption {
	return func(s *step) { s.fallbackKey = key }
}

// Call is a step that calls a provider with idempotency keys. It returns the recorded result if
// there is one, and otherwise calls work with a key that is the same in every attempt.
//
// Results go through [encoding/json]. An error is no result: return a decline as a value.
func Call[T any](
	ctx context.Context, attempt *Attempt, name string,
	work func(ctx context.Context, key string) (T, error), options ...CallOption,
) (T, error) {
	s := &step{Attempt: attempt, name: name, kind: kindCall}
	for _, option := range options {
		option(s)
	}
	return runStep[T](ctx, s, func() ([]byte, error) {
		key, err := s.key()
		if err != nil {
			return nil, err
		}
		return s.call(ctx, func() ([]byte, error) { return encodeResult(work(ctx, key)) })
	})
}

// CallOnce is a step that calls a provider without idempotency keys. If an attempt starts it and
// records no result, later ones fail with [ErrBlocked], unless work returned [NothingSent].
func CallOnce[T any](
	ctx context.Context, attempt *Attempt, name string, work func(context.Context) (T, error),
) (T, error) {
	s := &step{Attempt: attempt, name: name, kind: kindCallOnce}
	return runStep[T](ctx, s, func() ([]byte, error) {
		return s.call(ctx, func() ([]byte, error) { return encodeResult(work(ctx)) })
	})
}

// Transaction is a step that commits its statements together with its result. The work must use
// only the given transaction, and must not commit it or roll it back.
func Transaction[T any](
	ctx context.Context, attempt *Attempt, name string,
	work func(context.Context, *sql.Tx) (T, error),
) (T, error) {
	s := &step{Attempt: attempt, name: name, kind: kindTransaction}
	return runStep[T](ctx, s, func() (result []byte, err error) {
		err = s.journal.transact(ctx, func(tx *sql.Tx) error {
			if err := s.startTransaction(ctx, tx); err != nil {
				return err
			}
			if result, err = encodeResult(work(ctx, tx)); err != nil {
				return s.failed(err)
			}
			if s.request == nil {
				return nil
			}
			return asHolder(sqlRecord.changes(ctx, tx, s.parameters(result)))
		})
		return result, err
	})
}

type step struct {
	*Attempt
	name, kind, fallbackKey string
}

// runStep decodes the recorded result, or else the one that perform records.
func runStep[T any](ctx context.Context, s *step, perform func() ([]byte, error)) (T, error) {
	var value T
	err := s.exclusively(func() error {
		result, err := s.visit(ctx)
		if err == nil && result == nil {
			result, err = perform()
		}
		if err != nil {
			return err
		}
		if err := unmarshal(result, &value); err != nil {
			return errorf(ErrJournal, "the result of step %q cannot be decoded: %w", s.name, err)
		}
		return nil
	})
	return value, err
}

// visit returns the recorded result, or nil if the work may run.
func (s *step) visit(ctx context.Context) ([]byte, error) {
	if !stepName.MatchString(s.name) {
		const rule = "1 to 128 printable ASCII characters, without spaces, quotes or backslashes"
		return nil, errorf(ErrJournal, "the step name %q must have %s", s.name, rule)
	}
	if s.visited[s.name] {
		return nil, errorf(ErrJournal, "the step name %q is used twice", s.name)
	}
	if s.visited[s.name] = true; s.request == nil {
		return nil, nil
	}
	if known := s.record.step(s.name); known != nil && known.Result == nil {
		// Its attempt may have recorded or withdrawn it meanwhile.
		if err := s.adopt(s.journal.load(ctx, s.request.key)); err != nil {
			return nil, err
		}
	}
	switch known := s.record.step(s.name); {
	case known == nil && s.record.State == "finished":
		return nil, cmp.Or(s.checkAllVisited(), blocked(s.name, "the journal finished without it"))
	case known == nil:
		return nil, s.checkAllVisited()
	case known.Result != nil:
		return known.Result, nil
	case known.Kind != kindCall || s.kind != kindCall:
		return nil, blocked(s.name, "it may have taken effect, and cannot be repeated")
	case known.Age.Milliseconds() >= s.request.providerMs/10*9:
		return nil, blocked(s.name, "the provider may have forgotten its key")
	}
	return nil, nil
}

func (s *step) key() (string, error) {
	if s.request != nil {
		return providerKey(s.request.key, s.record.began, s.name), nil
	}
	random, err := randomID()
	return cmp.Or(s.fallbackKey, providerKey(random, 0, s.name)), err
}

func (s *step) call(ctx context.Context, work func() ([]byte, error)) ([]byte, error) {
	db := s.journal.DB
	if s.request != nil && s.record.step(s.name) == nil {
		if err := asHolder(sqlStart.changes(ctx, db, s.parameters(nil))); err != nil {
			return nil, err
		}
	}
	result, err := work()
	if s.request == nil {
		return result, s.failed(err)
	}
	// The next attempt needs this outcome most when the request was cancelled.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), recordTimeout)
	defer cancel()
	if _, isUnsent := marked(err).(*unsent); isUnsent && s.kind == kindCallOnce {
		_, notWithdrawn := sqlWithdraw.run(ctx, db, s.parameters(nil))
		err = errors.Join(err, notWithdrawn)
	}
	if err != nil {
		return nil, s.failed(err)
	}
	if isFirst, err := sqlRecord.changes(ctx, db, s.parameters(result)); isFirst || err != nil {
		return result, err
	}
	err = sqlResult.scan(ctx, db, s.parameters(nil), &result)
	return result, asHolder(result != nil, err)
}

func (s *step) startTransaction(ctx context.Context, tx *sql.Tx) error {
	if s.request == nil {
		return nil
	}
	idle := cmp.Or(s.journal.IdleTimeout, 10*time.Second).Milliseconds()
	if idle <= 0 {
		return errorf(ErrJournal, "IdleTimeout must be at least a millisecond")
	}
	if _, err := sqlLimit.run(ctx, tx, object{"idle_ms": fmt.Sprint(idle)}); err != nil {
		return err
	}
	return asHolder(sqlStart.changes(ctx, tx, s.parameters(nil)))
}

func (s *step) parameters(result []byte) object {
	own := object{"began": s.record.began, "name": s.name, "kind": s.kind, "result": string(result)}
	return s.values.with(own)
}

// failed wraps an error of the work, which says nothing about the request's other steps.
func (s *step) failed(err error) error {
	if err == nil {
		return nil
	}
	return errorf(ErrWork, "step %q: %w", s.name, err)
}

func encodeResult[T any](value T, err error) ([]byte, error) {
	if err != nil {
		return nil, err
	}
	return marshal(&value)
}
