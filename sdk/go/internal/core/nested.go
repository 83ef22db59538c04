package core

// Calls inside a transaction step. A rollback keeps them, so the work must meet them again.

import (
	"context"
	"crypto/sha256"
	"fmt"
	"reflect"
	"slices"
)

func (a *Attempt) WithCalls() *Attempt {
	view := *a
	view.allowsCalls = true
	return &view
}

func (a *Attempt) WithPayload(payload any) *Attempt {
	view := *a
	view.payload = &payload
	return &view
}

// nestedCall is a call that has started inside a transaction step.
type nestedCall struct {
	parent, digest string
	// stored is the outcome that this attempt has seen, for a step that runs a second time.
	stored outcome
}

// enclosure is the state of a transaction step with calls. The attempt's mutex guards it.
type enclosure struct{ runningCalls, waitingCalls int }

func (s *step) hasCalls() bool { return s.allowsCalls && s.kind == kindTransaction }

// loadCalls learns which of the recorded steps are nested.
func (s *step) loadCalls(ctx context.Context) error {
	if !s.hasCalls() || len(s.record.Steps) == 0 {
		return nil
	}
	var name string
	var call nestedCall
	return s.journal.pool().use(ctx, func(db session) error {
		return db.each(ctx, sqlNested, s.parameters(nil), func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			if _, isKnown := s.nested[name]; !isKnown && call.digest != kindWrites {
				s.nested[name] = call
			}
		}, &name, &call.parent, &call.digest)
	})
}

// digestPayload gives a nested call its parent's name and the digest of its payload.
func (s *step) digestPayload() error {
	if s.parent == nil {
		return nil
	}
	if s.payload == nil {
		const advice = "the call %q is inside a transaction, so it needs attempt.WithPayload"
		return Errorf(ErrJournal, advice, s.name)
	}
	encoded, err := Marshal("payload", s.payload)
	if err != nil {
		return Errorf(ErrJournal, "the payload of %q is not JSON: %w", s.name, err)
	}
	if _, field := findMember(reflect.ValueOf(s.payload), 0, losesField); field != nil {
		return Errorf(ErrJournal, "the payload of %q has the unexported field %s", s.name, field)
	}

	// Decoding turns structs into maps, whose keys are encoded in order.
	var content any
	if err = Unmarshal(encoded, &content); err == nil {
		encoded, err = Compact(content)
	}
	s.nesting = nestedCall{parent: s.parent.name, digest: fmt.Sprintf("%x", sha256.Sum256(encoded))}
	return err
}

// matchEarlierCall blocks a call that has started with another payload or parent. It takes the
// outcome from an earlier run of the parent in this attempt, if there was one.
func (s *step) matchEarlierCall() error {
	s.mu.Lock()
	earlier := s.nested[s.name]
	s.mu.Unlock()

	if earlier.stored.isKnown() {
		s.stored = earlier.stored
	} else if s.known == nil {
		return nil
	}
	if earlier.parent != s.nesting.parent || earlier.digest != s.nesting.digest {
		return blocked(s.name, "changed", "it started with another payload or in another step; "+
			"note that an ID from a sequence changes whenever a transaction runs again")
	}
	return nil
}

// setCallsVisited marks or frees the calls of a transaction step. The caller holds mu.
func (a *progress) setCallsVisited(parent string, isVisited bool) {
	for name, call := range a.nested {
		if call.parent == parent {
			a.visited[name] = isVisited
		}
	}
}

// checkCallsReached blocks work that has passed over a recorded call. The caller holds mu.
func (a *progress) checkCallsReached(parent string) error {
	var skipped []string
	for name, call := range a.nested {
		if call.parent == parent && !a.visited[name] {
			skipped = append(skipped, name)
		}
	}
	if skipped == nil {
		return nil
	}
	// The operator is told of the earliest one.
	name := slices.Min(skipped)
	for _, step := range a.record.Steps {
		if slices.Contains(skipped, step.Name) {
			name = step.Name
			break
		}
	}
	return blocked(name, "skipped", "it is recorded, but its transaction no longer reaches it")
}

// endCalls admits no further call into the step, and fails if one is open or running.
func (s *step) endCalls() error {
	if !s.hasCalls() {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.parents, s)
	if s.runningCalls > 0 {
		return Errorf(ErrJournal, "the work of step %q returned while a call was running", s.name)
	}
	return s.failure
}

// checkCalls decides whether the step may record a result, or else a final error.
func (s *step) checkCalls(isFinalError bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.checkCallsReached(s.name); err != nil || !isFinalError || s.startsOver {
		return err
	}
	for name, call := range s.nested {
		if call.parent == s.name && call.stored.result != nil {
			const advice = "it failed after the call %q took effect; undo that, and call StartOver"
			return blocked(s.name, "effects", fmt.Sprintf(advice, name))
		}
	}
	return nil
}

// allowRetry lets a transaction step with calls run again after its rollback. The caller holds mu.
func (s *step) allowRetry() {
	if s.hasEnded || !s.hasCalls() || s.rolledBack == "" || s.rolledBack != s.name {
		return
	}
	s.failure = nil
	s.isRejected = false
	s.rolledBack = ""
	s.visited[s.name] = false
	s.setCallsVisited(s.name, false)
	s.reporter.update(func(r *report) {
		r.Step = ""
		r.errorReport = errorReport{}
	})
}
