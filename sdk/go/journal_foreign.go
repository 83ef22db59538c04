package oncegate

// Writes that the work of a transaction step makes outside its transaction.

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
)

var errForeignWrite = errors.New("the step's work has tried to write outside its transaction; " +
	"use the handle that the work is given, or make the write in a call")

// A write through a global handle has no context that leads to its step, so its refusal is kept
// under the goroutine's name until the work ends.
var (
	refusedGoroutines sync.Map
	refusedCount      atomic.Int64
)

// CheckOutsideStep is for an ORM's adapter, before a write that is not part of a step's
// transaction. In the work of a step that uses [Attempt.WithDB], such a write would commit by
// itself and be repeated after a crash. It then returns an error, and the step fails even if the
// work ignores that. The work of a call may write as it likes.
func CheckOutsideStep(ctx context.Context) error {
	s, _ := ctx.Value(stepKey{}).(*step)
	switch frame := currentStack().innermost(workFrame, borrowedWorkFrame); {
	case frame == borrowedWorkFrame:
		if _, isRepeated := refusedGoroutines.Swap(goroutineName(), true); !isRepeated {
			refusedCount.Add(1)
		}
	case frame == "" && s != nil && s.isWatched.Load():
		s.hasForeignWrite.Store(true)
	default:
		return nil
	}
	return &Error{Kind: ErrJournal, cause: errForeignWrite}
}

// watchWrites does the step's work, in which [CheckOutsideStep] fails.
func (s *step) watchWrites(work func()) {
	s.isWatched.Store(true)
	defer func() {
		s.isWatched.Store(false)
		if refusedCount.Load() > 0 && refusedGoroutines.CompareAndDelete(goroutineName(), true) {
			refusedCount.Add(-1)
			s.hasForeignWrite.Store(true)
		}
	}()
	asBorrowedWork(work)
}

func (s *step) foreignWrite() error {
	if s.hasForeignWrite.Load() {
		return errorf(ErrJournal, "step %q: %w", s.name, errForeignWrite)
	}
	return nil
}
