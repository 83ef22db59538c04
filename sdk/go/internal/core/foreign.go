package core

// Writes that the work of a transaction step makes outside its transaction.

import (
	"context"
	"errors"
)

var errForeignWrite = errors.New("the step's work has tried to write outside its transaction; " +
	"use the handle that the work is given, or make the write in a call")

// ForeignWrite returns the error with which such a write is refused.
func ForeignWrite() error { return &Error{Kind: ErrJournal, cause: errForeignWrite} }

// NoteForeignWrite fails the step of ctx if its work may write only in its transaction, and
// reports whether it has done so.
func NoteForeignWrite(ctx context.Context) bool {
	s, _ := ctx.Value(stepKey{}).(*step)
	isWatched := s != nil && s.isWatched.Load()
	if isWatched {
		s.hasForeignWrite.Store(true)
	}
	return isWatched
}

// watchWrites does the step's work, in which an ORM's adapter refuses such writes.
func (s *step) watchWrites(work func()) {
	s.isWatched.Store(true)
	defer s.isWatched.Store(false)
	if countsAsWrite(host.RunGuardedWork(work)) {
		s.hasForeignWrite.Store(true)
	}
}

func (s *step) foreignWrite() error {
	if s.hasForeignWrite.Load() {
		return Errorf(ErrJournal, "step %q: %w", s.name, errForeignWrite)
	}
	return nil
}
