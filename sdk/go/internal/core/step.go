package core

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"reflect"
	"sync"
	"sync/atomic"
)

const (
	kindCall        = "call"
	kindKeyedCall   = "keyed_call"
	kindCallOnce    = "call_once"
	kindTransaction = "transaction"
	kindRead        = "read"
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
	// storedKind is the step's kind in the journal, where that is known.
	storedKind string
	// isOpen is set if this attempt has started the call and has not withdrawn it.
	isOpen bool
	// isConflict is set if the database rolled the step back for a serialization failure.
	isConflict bool
	// callerContext is the context that the step was given.
	callerContext context.Context

	// workingCalls counts this step's calls whose work is running.
	workingCalls atomic.Int64
	// callWrites counts the writes of such work in this step's transaction.
	callWrites atomic.Int64
	// unobserved is this step's transaction, unless an adapter announces its statements.
	unobserved *session
	// hasWritten is set if this call's work has written in its parent's transaction.
	hasWritten bool
	// parent and nesting are set for a call inside a transaction step.
	parent  *step
	nesting nestedCall

	// Other goroutines of the work use these.
	enclosure
	isWatched       atomic.Bool
	hasForeignWrite atomic.Bool
}

// outcome has the JSON of a result or of a final error. If it has both, the result counts.
type outcome struct{ result, final []byte }

func (o outcome) isKnown() bool { return o.result != nil || o.final != nil }

// runStep decodes the recorded outcome, or else the one that execute records.
func runStep[T any](
	ctx context.Context, s *step, execute func(context.Context) (outcome, error),
) (T, error) {
	var value T
	if err := s.enter(ctx); err != nil {
		return value, err
	}
	s.canDecode = func(result []byte) bool {
		_, err := decodeResult[T](result)
		return err == nil
	}
	failure := Errorf(ErrWork, "%w", panicked{fmt.Errorf("step %q panicked", s.name)})
	defer func() { s.leave(failure) }()
	s.callerContext = ctx
	ctx, stop := s.stepContext(ctx)
	defer stop()

	err := s.visit(ctx)
	if err == nil {
		err = s.checkNoWriteLost()
	}
	if err == nil && !s.stored.isKnown() {
		if err = s.checkResultType(reflect.TypeFor[T](), s.known == nil); err == nil {
			s.stored, err = execute(ctx)
		}
	}
	if err == nil {
		err = s.crashAt("after")
	}
	switch {
	case err != nil:
	case s.stored.result == nil:
		if err = s.raise(s.stored.final); Details(err).Kind == ErrFinal {
			failure = nil
			s.hasRaisedFinalError.Store(true)
			Details(err).enclosing = s.parent
			return value, err
		}
	default:
		if value, err = decodeResult[T](s.stored.result); err != nil {
			err = Errorf(ErrJournal, "the result of step %q cannot be decoded: %w", s.name, err)
		}
	}
	failure = err
	return value, err
}

// visit finds the recorded outcome, which stays unknown if the work may run.
func (s *step) visit(ctx context.Context) error {
	s.takeFrom(s.record)
	if err := s.crashAt("before"); err != nil {
		return err
	}
	if err := cmp.Or(s.digestPayload(), s.loadCalls(ctx)); err != nil {
		return err
	}
	if s.known != nil && !s.stored.isKnown() {
		// Its attempt may have recorded or withdrawn it meanwhile.
		if err := s.refresh(ctx); err != nil {
			return err
		}
	}
	if err := s.matchEarlierCall(); err != nil {
		return err
	}
	if s.known == nil && !s.stored.isKnown() && s.mayBeLost() {
		if err := s.adopt(ctx); err != nil {
			return err
		}
	}

	isDecided, err := s.decide(ctx)
	switch {
	case isDecided || err != nil || s.stored.isKnown():
	case s.known == nil:
		err = s.awaitRecordedSteps(ctx)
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

func (s *step) takeFrom(record *JournalRecord) {
	s.known = record.step(s.name)
	s.stored = record.outcome(s.name)
	s.startedBy = record.starts[s.name]
	if s.known != nil {
		s.storedKind = s.known.Kind
		s.note(func(entry *stepReport) { *entry = record.describe(*s.known) })
		return
	}
	s.note(func(entry *stepReport) {
		// A call keeps its outcome when its transaction runs a second time in this attempt.
		if entry.State == stateOpen || entry.State == statePending {
			*entry = s.pending()
		}
	})
}

func (s *step) refresh(ctx context.Context) error {
	record, err := s.reload(ctx)
	if err == nil {
		s.takeFrom(record)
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
	s.doWork(ctx, func(ctx context.Context) { value, err = runOrCut(ctx, s, work) })
	if err != nil {
		return nil, err
	}
	if err := s.checkResponse(value); err != nil {
		return nil, err
	}
	if s.unrecordable = s.crashAt("inside"); s.unrecordable != nil {
		return nil, nil
	}
	// Only the value shows what an interface holds. A call's result is too valuable to refuse now.
	s.unrecordable = s.checkResultType(reflect.TypeOf(value), s.kind == kindTransaction)
	if s.unrecordable != nil {
		return nil, nil
	}

	stored := storedForm(&value)
	if result, err = Marshal("result", stored); err == nil {
		result, err = host.SaveKeys(stored, result)
	}
	if err == nil {
		_, err = decodeResult[T](result)
	}
	if err != nil {
		const advice = "its result cannot be recorded (%v); return only the fields that you need"
		s.unrecordable = blocked(s.name, "unrecordable", fmt.Sprintf(advice, err))
	} else if _, lost := findMember(reflect.ValueOf(stored), 0, losesField); lost != nil {
		s.warnOnce("a result is recorded without the unexported field " + lost.Error())
	}
	return result, nil
}

// doWork marks the work's context and its stack, because it may pass on another context.
func (s *step) doWork(ctx context.Context, work func(context.Context)) {
	ctx = context.WithValue(ctx, workKey{s.progress}, s)
	ctx = context.WithValue(ctx, stepKey{}, s)
	ctx = context.WithValue(ctx, ambientKey{}, s.slot)
	if s.kind == kindTransaction {
		ctx = context.WithValue(ctx, listenerKey{}, s.listen)
	}
	host.RunWork(func() {
		switch {
		case s.kind == kindTransaction && s.db != nil:
			s.watchWrites(func() { work(ctx) })
		case s.parent != nil:
			s.watchCall(func() { work(ctx) })
		default:
			work(ctx)
		}
	})
}

// storeError records a final error, and returns the outcome that counts.
func (s *step) storeError(ctx context.Context, write statement, final []byte) (outcome, error) {
	stored := outcome{final: final}
	if s.request == nil {
		return stored, nil
	}
	values := s.parameters(Object{"kind": kindFailed, "error": string(final)})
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

func (s *step) parameters(more Object) Object {
	return s.values.With(Object{"began": s.record.began, "name": s.name, "kind": s.kind}.With(more))
}

// failed wraps an error of the work, which says nothing about the request's other steps.
func (s *step) failed(err error) error {
	return Errorf(ErrWork, "step %q: %w", s.name, err)
}

// warnings holds the messages that were logged. Requests must not make it grow without limit.
var warnings sync.Map

// WarnOnce logs a message, unless this process has logged it before.
func WarnOnce(log *slog.Logger, message string, attributes ...any) {
	if _, isRepeated := warnings.LoadOrStore(message, true); !isRepeated {
		log.Warn("oncegate: "+message, attributes...)
	}
}

func (s *step) warnOnce(message string) { WarnOnce(s.journal.Log(), message, "step", s.name) }

// warn also gives the code to "oncegate verify", in every attempt to which it applies.
func (s *step) warn(code, message string) {
	s.reporter.warn(code)
	s.warnOnce(message)
}
