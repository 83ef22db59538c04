package oncegate

import (
	"context"
	"fmt"
	"reflect"
	"sync"
)

const (
	kindCall        = "call"
	kindKeyedCall   = "keyed_call"
	kindCallOnce    = "call_once"
	kindTransaction = "transaction"
	kindFailed      = "failed"
)

func hasKey(kind string) bool { return kind == kindCall || kind == kindKeyedCall }

// step belongs to the goroutine that runs it.
type step struct {
	*Attempt
	name, kind, key, fallbackKey string
	// known is set if an earlier attempt has started the step.
	known     *StepRecord
	startedBy string
	// stored is the outcome that is known to be committed.
	stored    outcome
	canDecode func(result []byte) bool
	// unrecordable is set if the work's result cannot pass through JSON, or verify interrupts it.
	unrecordable                       error
	hasWorked, isRolledBack, isRenewed bool
}

// outcome has the JSON of a result or of a final error. If it has both, the result counts.
type outcome struct{ result, final []byte }

func (o outcome) isKnown() bool { return o.result != nil || o.final != nil }

// runStep decodes the recorded outcome, or else the one that execute records.
func runStep[T any](ctx context.Context, s *step, execute func() (outcome, error)) (T, error) {
	var value T
	if err := s.enter(ctx); err != nil {
		return value, err
	}
	s.canDecode = func(result []byte) bool {
		_, err := decodeResult[T](result)
		return err == nil
	}
	failure := errorf(ErrWork, "%w", panicked{fmt.Errorf("step %q panicked", s.name)})
	defer func() { s.leave(failure) }()
	err := s.visit(ctx)
	if err == nil && !s.stored.isKnown() {
		s.stored, err = execute()
	}
	if err == nil {
		err = s.crashAt("after")
	}
	switch {
	case err != nil:
	case s.stored.result == nil:
		if err = s.raise(s.stored.final); details(err).Kind == ErrFinal {
			failure = nil
			return value, err
		}
	default:
		if value, err = decodeResult[T](s.stored.result); err != nil {
			err = errorf(ErrJournal, "the result of step %q cannot be decoded: %w", s.name, err)
		}
	}
	failure = err
	return value, err
}

// visit finds the recorded outcome, which stays unknown if the work may run.
func (s *step) visit(ctx context.Context) error {
	s.adopt(s.record)
	if err := s.crashAt("before"); err != nil {
		return err
	}
	if s.known != nil && !s.stored.isKnown() {
		// Its attempt may have recorded or withdrawn it meanwhile.
		if err := s.refresh(ctx); err != nil {
			return err
		}
	}
	isDecided, err := s.decide(ctx)
	switch {
	case isDecided || err != nil || s.stored.isKnown():
	case s.known == nil:
		repeatsRejection := s.kind == kindTransaction && len(s.record.Steps) == 0
		if err = s.awaitRecordedSteps(ctx); err == nil && s.isFinished && !repeatsRejection {
			err = blocked(s.name, "new", "the journal finished without it")
		}
	case !s.keepsItsKey():
		err = blocked(s.name, "unrepeatable", "it may have taken effect, and cannot be repeated")
	case s.known.Age.Milliseconds() >= s.request.providerMs/10*9:
		err = blocked(s.name, "expired", "the provider may have forgotten its key")
	}
	return err
}

// keepsItsKey reports whether a started step has a provider key in both the journal and the code.
func (s *step) keepsItsKey() bool {
	return hasKey(s.known.Kind) && hasKey(s.kind) && s.known.ProviderKey != ""
}

func (s *step) adopt(record *JournalRecord) {
	s.known, s.stored = record.step(s.name), record.outcome(s.name)
	if s.startedBy = record.starts[s.name]; s.known == nil {
		s.notePending()
	} else {
		s.note(func(it *stepReport) { *it = record.describe(*s.known) })
	}
}

func (s *step) refresh(ctx context.Context) error {
	record, err := s.reload(ctx)
	if err == nil {
		s.adopt(record)
	}
	return err
}

func (s *step) reload(ctx context.Context) (*JournalRecord, error) {
	found, err := s.journal.load(ctx, s.request.key)
	return found, asHolder(s.holds(found), err)
}

// perform does the work, and returns its encoded result or its own error.
func perform[T any](
	ctx context.Context, s *step, work func(context.Context) (T, error),
) (result []byte, err error) {
	var value T
	if s.hasWorked = true; s.isInterruptedAt("error") {
		return nil, errInjected
	}
	asWork(func() { value, err = work(context.WithValue(ctx, workKey{s.progress}, true)) })
	if err != nil {
		return nil, err
	}
	if s.unrecordable = s.crashAt("inside"); s.unrecordable != nil {
		return nil, nil
	}
	stored := storedForm(&value)
	if result, err = marshal(stored); err == nil {
		_, err = decodeResult[T](result)
	}
	if err != nil {
		const advice = "its result cannot be recorded (%v); return only the fields that you need"
		s.unrecordable = blocked(s.name, "unrecordable", fmt.Sprintf(advice, err))
	} else if field := lostField(reflect.ValueOf(stored)); field != "" {
		s.warnOnce("a result is recorded without the unexported field " + field)
	}
	return result, nil
}

// storeError records a final error, and returns the outcome that counts.
func (s *step) storeError(ctx context.Context, write statement, final []byte) (outcome, error) {
	stored := outcome{final: final}
	if s.request == nil {
		return stored, nil
	}
	values := s.parameters(object{"kind": kindFailed, "error": string(final)})
	if s.key != "" {
		values["provider_key"] = s.key
	}
	err := persist(ctx, func(ctx context.Context) error {
		isStored, notStored := s.journal.pool().changes(ctx, write, values)
		if isStored || lacksColumns(notStored) {
			return notStored
		}
		record, err := s.reload(ctx)
		if err != nil {
			return err
		}
		if !record.outcome(s.name).isKnown() {
			return asHolder(false, notStored)
		}
		stored = record.outcome(s.name)
		return nil
	})
	if lacksColumns(err) {
		s.warnOnce(migrationAdvice)
	}
	if err != nil {
		return outcome{}, err
	}
	return stored, nil
}

// startStatement names the newer columns only if the step needs them, so older tables still work.
func (s *step) startStatement() statement {
	if s.kind == kindKeyedCall || len(s.rules) > 0 {
		return sqlStartWith
	}
	return sqlStart
}

func (s *step) parameters(more object) object {
	return s.values.with(object{"began": s.record.began, "name": s.name, "kind": s.kind}.with(more))
}

// failed wraps an error of the work, which says nothing about the request's other steps.
func (s *step) failed(err error) error {
	return errorf(ErrWork, "step %q: %w", s.name, err)
}

// warnings holds the messages that were logged. They depend on the code, and never on a request.
var warnings sync.Map

func (s *step) warnOnce(message string) {
	if _, isRepeated := warnings.LoadOrStore(message, true); !isRepeated {
		s.journal.log().Warn("oncegate: "+message, "step", s.name)
	}
}
