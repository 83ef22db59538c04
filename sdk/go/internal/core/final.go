package core

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// storedErrorMax is the size of the largest final error that a journal keeps.
const storedErrorMax = 64 << 10

// ErrorRule selects final errors.
type ErrorRule struct {
	// Describe returns nil unless the error is final.
	Describe func(err error) *FinalError
	// Sentinel is what [errors.Is] finds in the errors that this rule has described, or nil.
	Sentinel error
	// NamesTimeout reports whether the rule selects only timeouts. A policy does not have it.
	NamesTimeout func() bool
}

// isOfTimeouts is false if the question panics, as the methods of an empty error can.
func (r ErrorRule) isOfTimeouts() bool {
	defer func() { _ = recover() }()
	return r.NamesTimeout != nil && r.NamesTimeout()
}

func (a *Attempt) FinalOn(rules ...ErrorRule) *Attempt {
	view := *a
	view.rules = slices.Concat(a.rules, rules)
	return &view
}

func ErrorIs(target error) ErrorRule {
	return ErrorRule{Describe: func(err error) *FinalError {
		if !errors.Is(err, target) {
			return nil
		}
		return &FinalError{Type: TypeName(reflect.TypeOf(target)), Message: target.Error()}
	}, Sentinel: target, NamesTimeout: func() bool { return host.TimedOut(target) != No }}
}

// ErrorAs stores only the name of the error's type, because its text and fields may hold secrets.
func ErrorAs[E error](isFinal func(E) bool, namesTimeout func() bool) ErrorRule {
	return ErrorRule{Describe: func(err error) *FinalError {
		var found E
		if !errors.As(err, &found) || isFinal != nil && !isFinal(found) {
			return nil
		}
		name := TypeName(reflect.TypeOf(found))
		return &FinalError{Type: name, Message: "the work failed with " + name}
	}, NamesTimeout: namesTimeout}
}

func ErrorPolicy(policy func(error) error) ErrorRule {
	return ErrorRule{Describe: func(err error) *FinalError {
		final, _ := Marked(policy(err)).(*FinalError)
		return final
	}}
}

// standsFor reports whether the stored error is this rule's sentinel.
func (r ErrorRule) standsFor(stored *FinalError) bool {
	return r.Sentinel != nil && stored.Type == TypeName(reflect.TypeOf(r.Sentinel)) &&
		stored.Message == r.Sentinel.Error()
}

// TypeName omits the import path, which changes with a library's major version. Journals have
// these names, so the types of this package keep the name under which they are public.
func TypeName(kind reflect.Type) string {
	name := strings.TrimPrefix(kind.String(), "*")
	if kind.Kind() == reflect.Pointer {
		kind = kind.Elem()
	}
	if kind.PkgPath() == reflect.TypeFor[Error]().PkgPath() {
		return "oncegate." + kind.Name()
	}
	return name
}

// finalForm returns the stored form of an error of the work, or nil if it is not final.
func (s *step) finalForm(err error) json.RawMessage {
	final := s.judge(err)
	if final == nil {
		return nil
	}
	data, _ := Marshal("data", final.Data) // Data that cannot be encoded is stored as null.
	content := Object{"type": final.Type, "message": final.Message, "data": data}
	short := func(text string) string { return fmt.Sprintf("%.*s", shortMessageMax, text) }
	cuts := []Object{{"type": short(final.Type), "message": short(final.Message)}, {"data": nil}}
	for _, cut := range cuts {
		if len(content.Encode()) > storedErrorMax {
			content = content.With(cut)
		}
	}
	return content.Encode()
}

// judge applies the application's rules to an error of the work.
func (s *step) judge(err error) (final *FinalError) {
	if !s.isConclusive(err) {
		return nil
	}
	// A sentinel that a nested call has made final is for this step's own rules to judge.
	isExplicit := errors.As(err, &final) && !errors.As(err, new(*rebuiltError))
	isSelected := isExplicit && final != nil && !final.stored
	if isSelected && !s.hasTimedOut(err, false) {
		return final
	}

	for _, rule := range s.rules {
		var described *FinalError
		s.guard(func() { described = rule.Describe(err) })
		if described != nil && !s.hasTimedOut(err, rule.isOfTimeouts()) {
			return described
		}
		isSelected = isSelected || described != nil
	}

	if isSelected {
		s.noteTimeoutName(err)
	}
	return nil
}

// raise returns the error for a stored form.
func (s *step) raise(stored json.RawMessage) error {
	var final *FinalError
	if !errors.As(StoredError(append([]byte{recordSeparator}, stored...), !s.hasWorked), &final) {
		return blocked(s.name, "unrecordable", "its recorded error cannot be decoded")
	}
	for _, rule := range s.rules {
		isSentinel := false
		if s.guard(func() { isSentinel = rule.standsFor(final) }); isSentinel {
			return &Error{Kind: ErrFinal, cause: &rebuiltError{final, rule.Sentinel}, isOfStep: true}
		}
	}
	final.stored = false // A worker that returns it ends with it.
	return &Error{Kind: ErrFinal, cause: &copiedError{final}, isOfStep: true}
}

func (s *step) guard(rule func()) {
	defer func() {
		if cause := recover(); cause != nil {
			s.journal.Log().Error("oncegate: a rule panicked", "step", s.name, "cause", cause)
		}
	}()
	rule()
}

// copiedError lets [errors.Is] find a FinalError that the application keeps as a sentinel.
type copiedError struct{ *FinalError }

func (e *copiedError) Unwrap() error { return e.FinalError }

func (e *copiedError) Is(target error) bool {
	sentinel, _ := target.(*FinalError)
	return sentinel != nil && sentinel.Type == e.Type && sentinel.Message == e.Message
}

// rebuiltError is both a final error and the application's sentinel.
type rebuiltError struct {
	*FinalError
	own error
}

func (e *rebuiltError) Unwrap() []error { return []error{e.FinalError, e.own} }
