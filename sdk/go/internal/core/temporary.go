package core

// Failures that say nothing about a step's outcome, whatever the application's rules select.

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"regexp"
)

// responseDepth is how many fields deep a response is sought, as in err.APIResource.LastResponse.
const responseDepth = 3

var retryableProblem = regexp.MustCompile(`;\s*(retryable=\?1|executed=unknown)`)

// anyCause reports whether err, or an error that it wraps or joins, is selected.
func anyCause(err error, selects func(error) bool) bool {
	if err == nil {
		return false
	}
	if joined, isJoined := err.(interface{ Unwrap() []error }); isJoined {
		for _, part := range joined.Unwrap() {
			if anyCause(part, selects) {
				return true
			}
		}
	}
	return selects(err) || anyCause(errors.Unwrap(err), selects)
}

func isCancellation(err error) bool {
	return errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded)
}

// isConclusive reports whether an error can speak for the step's whole work, unless it is a timeout.
func (s *step) isConclusive(err error) bool {
	isCall := s.kind != kindTransaction
	isCancelled := errors.Is(err, context.Canceled) || s.wasCancelled(err)
	return !isCancelled && !anyCause(err, func(cause error) bool {
		switch cause := cause.(type) {
		case *Unsent, Kind:
			return true
		case *Error:
			// It is that of another step or a nested run, unless one of the step's calls raised it.
			return cause.enclosing != s
		case interface{ Unwrap() []error }:
			// A rollback undoes every part, but another part of a call may have had an effect.
			return isCall && len(cause.Unwrap()) > 1
		}
		_, header := responseIn(reflect.ValueOf(cause), responseDepth)
		return invitesRetry(header)
	})
}

// invitesRetry reports whether a response is oncegate's own, about an outcome that is not settled.
func invitesRetry(header http.Header) bool {
	return retryableProblem.MatchString(header.Get("Idempotency-Problem"))
}

// checkResponse fails a call whose result is an HTTP response that asks for another try.
func (s *step) checkResponse(result any) error {
	if s.kind == kindTransaction {
		return nil
	}
	status, header := responseIn(reflect.ValueOf(result), responseDepth)
	isTemporary := status >= http.StatusInternalServerError ||
		status == http.StatusRequestTimeout || status == http.StatusTooManyRequests
	if invitesRetry(header) || isTemporary && s.slot.isRequired() {
		return Errorf(ErrWork, "the call returned a temporary failure, with the status %d", status)
	}
	if isTemporary {
		s.warn("temporary-result", "a call returned a 5xx, 408 or 429; return an error instead")
	}
	return nil
}

// responseIn finds a struct with the StatusCode and Header of an [http.Response].
func responseIn(value reflect.Value, depth int) (status int, header http.Header) {
	value = reflect.Indirect(value)
	if depth < 0 || value.Kind() != reflect.Struct {
		return 0, nil
	}
	hasHeader := false
	for i := range value.NumField() {
		field := value.Field(i)
		switch {
		case !field.CanInterface():
		case field.Type() == reflect.TypeFor[http.Header]():
			header, hasHeader = field.Interface().(http.Header)
		case field.CanInt() && value.Type().Field(i).Name == "StatusCode":
			status = int(field.Int())
		default:
			if status, header := responseIn(field, depth-1); status != 0 {
				return status, header
			}
		}
	}
	if !hasHeader {
		return 0, nil
	}
	return status, header
}

// hasTimedOut reports whether a timeout leaves the step open. isNamed is set for a rule that
// selects only timeouts.
func (s *step) hasTimedOut(err error, isNamed bool) bool {
	isCall := s.kind != kindTransaction
	has := func(answer Answer) bool {
		getsAnswer := func(cause error) bool { return host.TimedOut(cause) == answer }
		return isCall && anyCause(err, getsAnswer)
	}

	timedOut := No
	if errors.Is(err, context.DeadlineExceeded) || has(Yes) {
		timedOut = Yes
	} else if has(Unknown) {
		timedOut = Unknown
	}
	return countsAsTimeout(timedOut, isNamed, s.slot.isRequired())
}

// noteTimeoutName reports an error that would be final but for a name. No resend gets past it.
func (s *step) noteTimeoutName(err error) {
	var doubtful error
	isEvident := anyCause(err, func(cause error) bool {
		answer := host.TimedOut(cause)
		if answer == Unknown {
			doubtful = cause
		}
		return answer == Yes
	})
	if doubtful == nil || isEvident || isCancellation(err) {
		return
	}

	s.reporter.update(func(r *report) { r.timeoutsByName = append(r.timeoutsByName, s.name) })
	s.warn("timeout-name", fmt.Sprintf("the step stays open, because %[1]T may be a timeout; if it "+
		"proves that the call had no effect, write FinalOn(oncegate.ErrorAs[%[1]T](nil))", doubtful))
}
