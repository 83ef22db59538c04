package core

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync/atomic"
)

// StoredErrorMax is the size of the largest final error that a journal keeps.
const StoredErrorMax = 64 << 10

// ErrorRule selects final errors.
type ErrorRule struct {
	// Describe returns nil unless the error is final. It also names the fields that it has left out
	// because they look like credentials.
	Describe func(err error, isRequired bool) (final *FinalError, secrets []string)
	// Reveal returns the data of a described error with the listed credentials, for the attempt
	// that returned it. Only rules that copy have it.
	Reveal func(err error) any
	// Rebuild returns nil unless this rule described the error.
	Rebuild func(*FinalError) error
	// IsFaithful compares an error with what Rebuild makes of it. Only rules that copy have it.
	IsFaithful func(original, rebuilt error) bool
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
	name := TypeName(reflect.TypeOf(target))
	return ErrorRule{Describe: func(err error, _ bool) (*FinalError, []string) {
		if !errors.Is(err, target) {
			return nil, nil
		}
		return &FinalError{Type: name, Message: target.Error()}, nil
	}, Rebuild: func(stored *FinalError) error {
		if stored.Type != name || stored.Message != target.Error() {
			return nil
		}
		return target
	}, NamesTimeout: func() bool { return host.TimedOut(target) != No }}
}

func ErrorPolicy(policy func(error) error) ErrorRule {
	return ErrorRule{Describe: func(err error, _ bool) (*FinalError, []string) {
		final, _ := Marked(policy(err)).(*FinalError)
		return final, nil
	}, Rebuild: func(*FinalError) error { return nil }}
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
	data, _ := Marshal(final.Data) // Data that cannot be encoded is stored as null.
	content := Object{"type": final.Type, "message": final.Message, "data": data}
	short := func(text string) string { return fmt.Sprintf("%.*s", shortMessageMax, text) }
	cuts := []Object{{"type": short(final.Type), "message": short(final.Message)}, {"data": nil}}
	for _, cut := range cuts {
		if len(content.Encode()) > StoredErrorMax {
			content = content.With(cut)
		}
	}
	s.revealedAs = content.Encode()
	return s.revealedAs
}

// judge applies the application's rules to an error of the work.
func (s *step) judge(err error) (final *FinalError) {
	if !s.isConclusive(err) {
		return nil
	}
	// What a nested call's rule has made final is for this step's own rules to judge.
	isExplicit := errors.As(err, &final) && !errors.As(err, new(*rebuiltError))
	isSelected := isExplicit && final != nil && !final.stored
	if isSelected && !s.hasTimedOut(err, false) {
		return final
	}

	for _, rule := range s.rules {
		var described *FinalError
		var secrets []string
		s.guard(func() { described, secrets = rule.Describe(err, s.slot.isRequired()) })
		if described != nil && !s.hasTimedOut(err, rule.isOfTimeouts()) {
			s.checkCopy(rule, err, described)
			if len(secrets) > 0 {
				s.warnOfRedaction(described.Type, secrets)
				s.reveal(rule, err, *described)
			}
			return described
		}
		isSelected = isSelected || described != nil
	}

	if isSelected {
		s.noteTimeoutName(err)
	}
	return nil
}

// reveal does nothing in a required journal, whose attempts all get the same error.
func (s *step) reveal(rule ErrorRule, original error, described FinalError) {
	if rule.Reveal == nil || s.slot.isRequired() {
		return
	}
	s.guard(func() {
		described.Data = rule.Reveal(original)
		s.revealed = rule.Rebuild(&described)
	})
}

// The names of fields can come from data, so the warnings about them need a limit.
const redactionWarningsMax = 1000

var redactionWarnings atomic.Int64

func (s *step) warnOfRedaction(kind string, fields []string) {
	slices.Sort(fields)
	message := fmt.Sprintf("the recorded copy of a %s lacks the fields %v, which are named like "+
		"credentials; if the handler needs them, return an oncegate.FinalError with that data",
		kind, slices.Compact(fields))
	_, isRepeated := warnings.Load(message)
	if !isRepeated && redactionWarnings.Add(1) <= redactionWarningsMax {
		s.warnOnce(message)
	}
}

func (s *step) checkCopy(rule ErrorRule, original error, described *FinalError) {
	if rule.IsFaithful == nil {
		return
	}
	isFaithful := false
	s.guard(func() { isFaithful = rule.IsFaithful(original, rule.Rebuild(described)) })
	if !isFaithful {
		s.warn("unfaithful-error", "the handler gets an incomplete copy of a "+described.Type+
			"; return an oncegate.FinalError with the data that you need")
	}
}

// raise returns the error for a stored form.
func (s *step) raise(stored json.RawMessage) error {
	var final *FinalError
	if !errors.As(StoredError(append([]byte{recordSeparator}, stored...), !s.hasWorked), &final) {
		return blocked(s.name, "unrecordable", "its recorded error cannot be decoded")
	}
	// Another attempt may have recorded its error first. The FinalError stays redacted, because a
	// worker around the step would store its data.
	if s.revealed != nil && bytes.Equal(stored, s.revealedAs) {
		return &Error{Kind: ErrFinal, cause: &rebuiltError{final, s.revealed}, isOfStep: true}
	}
	for _, rule := range s.rules {
		var own error
		if s.guard(func() { own = rule.Rebuild(final) }); own != nil {
			return &Error{Kind: ErrFinal, cause: &rebuiltError{final, own}, isOfStep: true}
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

// rebuiltError is both a final error and the application's own.
type rebuiltError struct {
	*FinalError
	own error
}

func (e *rebuiltError) Unwrap() []error { return []error{e.FinalError, e.own} }
