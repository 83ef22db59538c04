package core

import (
	"encoding/json"
	"errors"
	"fmt"
)

func NothingSent(err error) error {
	if err == nil {
		err = ErrNothingSent
	}
	return &Unsent{err}
}

type Unsent struct{ error }

func (u *Unsent) Unwrap() error { return u.error }

// FinalError is a failure that is stored, such as a declined card. If the work returns one, this
// run and every replay fail with it.
type FinalError struct {
	// Type is a short name, such as "CardDeclined".
	Type    string `json:"type"`
	Message string `json:"message"`
	// Data is optional, and is stored as JSON.
	Data any `json:"data"`
	// Replayed is set if the call that returned the error did not run the work.
	Replayed bool `json:"-"`

	// stored is set once the error has left a run. It then says nothing about an enclosing one.
	stored bool
}

func (e *FinalError) Error() string { return e.Type + ": " + e.Message }

// Marked returns the NothingSent or final error that err wraps. It does not look into the errors
// of nested runs, or into joined errors, whose other parts may have had an effect.
func Marked(err error) error {
	for ; err != nil; err = errors.Unwrap(err) {
		switch err := err.(type) {
		case *Error:
			if !err.isOfStep {
				return nil
			}
		case *Unsent:
			return err
		case *FinalError:
			if err != nil && !err.stored {
				return err
			}
		}
	}
	return nil
}

// Classify applies the application's policy to an error that the work did not mark.
func Classify(err error, policy func(error) error) error {
	var final *FinalError
	isNested := !Details(err).isOfStep && (Details(err).Kind != "" || errors.As(err, &final))
	if policy == nil || Marked(err) != nil || isNested {
		return err
	}
	if mapped := policy(err); mapped != nil {
		return mapped
	}
	return err
}

// A final error is stored as a JSON text sequence (RFC 7464), which no client takes for a result.
const (
	FinalErrorType  = "application/vnd.oncegate.error+json-seq"
	recordSeparator = '\x1e'
	shortMessageMax = 256
)

// Bodies returns the forms in which the error can be stored, largest first.
func Bodies(e *FinalError) (full, short []byte) {
	body := func(message string, data json.RawMessage) []byte {
		content := Object{"type": e.Type, "message": message, "data": data}
		return fmt.Appendf(nil, "%c%s\n", recordSeparator, content.Encode())
	}
	data, _ := Marshal("data", e.Data) // Data that cannot be encoded is stored as null.
	return body(e.Message, data), body(fmt.Sprintf("%.*s", shortMessageMax, e.Message), nil)
}

// StoredError returns the final error in a stored body, or nil if the body is a result.
func StoredError(body []byte, replayed bool) error {
	var content struct {
		Type, Message *string
		Data          any
	}
	if len(body) == 0 || body[0] != recordSeparator || Unmarshal(body[1:], &content) != nil ||
		content.Type == nil || content.Message == nil {
		return nil
	}
	final := &FinalError{*content.Type, *content.Message, content.Data, replayed, true}
	return &Error{Kind: ErrFinal, cause: final}
}
