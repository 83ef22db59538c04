package core

// When the steps of one attempt may start, given that they can run on several goroutines.

import (
	"cmp"
	"context"
	"time"
)

// visitPeriod is how long a new step waits for a recorded one while nothing else happens.
const visitPeriod = time.Second

// drainPeriod is how long a response waits for the steps that still run.
const drainPeriod = 5 * time.Second

// enter admits a step, which must then leave.
func (s *step) enter(ctx context.Context) error {
	place := host.Place()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.allowRetry()
	if err := s.checkPlace(ctx, place); err != nil {
		s.fail(err)
	}
	if s.failure != nil {
		return s.failure
	}

	siblings := s.running
	if s.parent != nil {
		s.parent.runningCalls++
		siblings--
	}
	if siblings > 0 {
		s.hasOverlapped.Store(true)
	}
	if s.hasCalls() {
		s.parents[s] = true
	}
	s.visited[s.name] = true
	s.startsOver = false
	s.running++
	s.announce()
	return nil
}

// checkPlace decides whether the step may run here, and finds its parent. The caller holds mu.
func (s *step) checkPlace(ctx context.Context, place Place) error {
	outer, _ := ctx.Value(workKey{s.progress}).(*step)
	depth := place.Depth - s.depth
	if outer == nil && depth == 1 {
		outer = s.onlyParent() // The work has passed on the handler's context.
	}

	switch {
	case s.hasEnded:
		return Errorf(ErrJournal, "the attempt has ended; run every step before responding")
	case s.isBeginning:
		return Errorf(ErrJournal, "the step %q must wait until Begin has returned", s.name)
	case !stepName.MatchString(s.name):
		const rule = "1 to 128 printable ASCII characters, without spaces, quotes or backslashes"
		return Errorf(ErrJournal, "the step name %q must have %s", s.name, rule)
	case s.visited[s.name]:
		return Errorf(ErrJournal, "the step name %q is used twice", s.name)
	case s.parents[outer] && depth <= 1 && s.kind != kindTransaction:
		s.parent = outer
	case s.running > 0 && (outer != nil || depth > 0), outer != nil && outer.hasCalls():
		return Errorf(ErrJournal, "the step %q is inside another step's work; only a running "+
			"transaction of attempt.WithCalls() may contain calls", s.name)
	case s.request != nil && place.IsInTransaction:
		const advice = "a step is inside a transaction that is no step, whose writes a crash can " +
			"repeat; make that transaction a step of attempt.WithCalls()"
		return Errorf(ErrJournal, "step %q: %s", s.name, advice)
	}
	return nil
}

// onlyParent returns a transaction step with calls, if nothing but it and its calls is running.
func (a *progress) onlyParent() *step {
	for parent := range a.parents {
		if a.running == 1+parent.runningCalls {
			return parent
		}
	}
	return nil
}

func (s *step) leave(failure error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	defer s.announce()
	s.running--
	delete(s.parents, s)
	if s.parent != nil {
		s.parent.runningCalls--
	}

	s.note(func(entry *stepReport) {
		isOwnError := failure != nil && failure != s.failure && blockOf(failure) == nil
		if entry.end(s.stored); isOwnError && entry.State != stateFailed {
			entry.errorReport = describeError(failure)
		}
	})
	if s.stored.isKnown() || s.isOpen {
		s.ledger.note(s.name, cmp.Or(s.storedKind, s.kind), s.stored)
	}

	switch {
	case failure != nil:
		s.noteFailure(failure)
	case s.parent != nil:
		s.nesting.stored = s.stored
		s.nested[s.name] = s.nesting
	case s.hasCalls():
		s.setCallsVisited(s.name, true)
	}
}

// noteFailure stops the attempt, which can still recover from a rollback. The caller holds mu.
func (s *step) noteFailure(failure error) {
	isFirst := s.failure == nil
	s.reporter.fail(s.name, failure)
	s.fail(failure)
	if isFirst && s.hasCalls() && (s.isRolledBack || s.isConflict) {
		s.rolledBack = s.name
	}
	if isFirst && s.isRolledBack && s.running == 0 && s.mayReject() {
		s.isRejected = true
		Details(failure).isOfStep = true
	}
}

// mayReject reports whether the step's rollback undoes the whole request. The caller holds mu.
func (s *step) mayReject() bool {
	return s.kind == kindTransaction && len(s.ledger) == 0 ||
		s.hasCalls() && s.ledger.hasOnlyFinalErrors()
}

// announce wakes the waiting steps. The caller holds mu.
func (a *progress) announce() {
	close(a.changed)
	a.changed = make(chan struct{})
}

// awaitRecordedSteps holds a new step back, because it may be a recorded one under another name.
func (s *step) awaitRecordedSteps(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.countWaiting(1)
	defer s.countWaiting(-1)
	for s.failure == nil && s.checkVisited(s.awaits) != nil {
		changed := s.changed
		s.mu.Unlock()
		select {
		case <-changed:
		case <-ctx.Done():
		case <-time.After(visitPeriod):
		}
		if s.mu.Lock(); ctx.Err() != nil {
			return databaseError(ctx.Err())
		}
		if changed == s.changed && s.running <= s.waiting {
			return s.checkVisited(s.awaits)
		}
	}
	if s.failure == nil && s.isFinished && !s.mayReject() {
		return blocked(s.name, "new", "the journal finished without it")
	}
	return s.failure
}

// countWaiting counts the step, and its parent for as long as any of the parent's calls waits.
func (s *step) countWaiting(change int) {
	s.waiting += change
	if s.parent != nil {
		s.waiting -= min(s.parent.waitingCalls, 1)
		s.parent.waitingCalls += change
		s.waiting += min(s.parent.waitingCalls, 1)
	}
}

// awaits exempts the calls that only the work of a transaction step can reach.
func (s *step) awaits(recorded string) bool {
	return !s.hasCalls() || !s.visited[s.nested[recorded].parent]
}

// awaitRunningSteps lets steps record their outcomes, because the next attempt could block on them.
// The caller holds mu.
func (a *progress) awaitRunningSteps() {
	for end := time.Now().Add(drainPeriod); a.running > 0 && time.Now().Before(end); a.mu.Lock() {
		changed := a.changed
		a.mu.Unlock()
		select {
		case <-changed:
		case <-time.After(time.Until(end)):
		}
	}
}

func (a *progress) checkAllVisited() error {
	return a.checkVisited(func(string) bool { return true })
}

func (a *progress) checkVisited(counts func(name string) bool) error {
	for _, step := range a.record.Steps {
		if !a.visited[step.Name] && counts(step.Name) {
			return blocked(step.Name, "skipped", "an earlier attempt ran it, but this one has not")
		}
	}
	return nil
}

type (
	// workKey has the innermost step of one attempt, in the context of its work.
	workKey struct{ of *progress }
	// stepKey has the innermost step of any attempt.
	stepKey struct{}
)

// IsInTransaction reports whether this goroutine runs inside a transaction of a library or a step.
func IsInTransaction(ctx context.Context) bool {
	place := host.Place()
	s := ValueIn[*step](ctx, stepKey{})
	isInStep := place.Depth > 0 && s != nil && (s.kind == kindTransaction || s.parent != nil)
	return place.IsInTransaction || isInStep
}
