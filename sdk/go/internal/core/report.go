package core

// What an attempt tells the operator about its steps, in its marker.

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
)

const (
	reportMax, verifyReportMax = 1500, 12_000
	errorTypeMax, detailMax    = 64, 200

	statePending  = "pending"
	stateOpen     = "open"
	stateFinished = "finished"
	stateFailed   = "failed"
)

func (a *Attempt) ReportDetails() {
	a.reporter.update(func(r *report) { r.hasDetails = true })
}

// reporter guards the report of an attempt.
type reporter struct {
	mu     sync.Mutex
	report report
}

type report struct {
	// Steps is nil until the attempt has begun.
	Steps    *[]stepReport `json:"steps,omitempty"`
	Finished *int          `json:"finished,omitempty"`
	Began    int64         `json:"began,omitempty"`
	Omitted  int           `json:"omitted,omitempty"`
	Step     string        `json:"step,omitempty"`
	errorReport
	Reason      string   `json:"reason,omitempty"`
	Decision    string   `json:"decision,omitempty"`
	Verify      bool     `json:"verify,omitempty"`
	Interrupted bool     `json:"interrupted,omitempty"`
	Warnings    []string `json:"warnings,omitempty"`

	isWanted, isLost, hasDetails bool
	// isSent is set once a marker has told which steps have started. No other work may then begin.
	isSent bool
	// timeoutsByName has the steps whose error would be final but for its name.
	timeoutsByName []string
}

type stepReport struct {
	Name  string `json:"name"`
	Kind  string `json:"kind,omitempty"`
	State string `json:"state"`
	Start string `json:"start,omitempty"`
	Key   string `json:"key,omitempty"`
	errorReport
	Result string `json:"result,omitempty"`
}

type errorReport struct {
	Type    string `json:"error,omitempty"`
	Message string `json:"message,omitempty"`
}

func (r *reporter) update(change func(*report)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	change(&r.report)
}

// note changes the step's entry, which it adds if necessary.
func (s *step) note(change func(*stepReport)) {
	s.reporter.update(func(r *report) {
		if r.Steps == nil {
			return
		}
		i := slices.IndexFunc(*r.Steps, func(it stepReport) bool { return it.Name == s.name })
		if i < 0 {
			i, *r.Steps = len(*r.Steps), append(*r.Steps, s.pending())
		}
		change(&(*r.Steps)[i])
	})
}

func (s *step) pending() stepReport {
	return stepReport{Name: s.name, Kind: reportedKind(s.kind), State: statePending}
}

func (s *step) notePending() { s.note(func(it *stepReport) { *it = s.pending() }) }

// noteStart reports whether the call's work may begin, which it may not after the marker.
func (s *step) noteStart() bool {
	isLate := false
	s.note(func(it *stepReport) {
		isLate = s.reporter.report.isSent
		it.State, it.Start, it.Key = stateOpen, s.values["attempt"].(string), s.key
	})
	return !isLate
}

func (r *reporter) isSent() (isSent bool) {
	r.update(func(r *report) { isSent = r.isSent })
	return isSent
}

func (s *step) startedLate() error {
	return Errorf(ErrJournal, "the attempt ended while the step %q was starting", s.name)
}

func reportedKind(kind string) string {
	if kind == kindRead {
		return kindTransaction
	}
	return strings.TrimPrefix(kind, "keyed_")
}

func (r *reporter) warn(code string) {
	r.update(func(r *report) {
		if r.Verify && !slices.Contains(r.Warnings, code) {
			r.Warnings = append(r.Warnings, code)
		}
	})
}

func (r *report) begin(record *JournalRecord) {
	steps := []stepReport{}
	for _, step := range record.Steps {
		steps = append(steps, record.describe(step))
	}
	r.Steps = &steps
	r.Began = record.began
}

func (r *JournalRecord) describe(step StepRecord) stepReport {
	it := stepReport{Name: step.Name, State: stateOpen, Key: step.ProviderKey}
	if it.Start = r.starts[step.Name]; step.Kind != kindFailed {
		it.Kind = reportedKind(step.Kind)
	}
	it.end(r.outcome(step.Name))
	return it
}

// end takes only an outcome that is committed, because a later attempt must find every result.
func (it *stepReport) end(stored outcome) {
	if stored.result != nil {
		it.State, it.Start = stateFinished, ""
		it.Result = fmt.Sprintf("%.*s", detailMax, stored.result)
	} else if stored.final != nil {
		var final FinalError
		_ = json.Unmarshal(stored.final, &final) // The step then has no type of error.
		it.State, it.Start, it.Kind = stateFailed, "", ""
		it.errorReport = shortError(final.Type, final.Message)
	}
}

// fail keeps the first block, or else the first failure.
func (r *reporter) fail(step string, err error) {
	block, failure := blockOf(err), describeError(err)
	r.update(func(r *report) {
		switch {
		case err == nil || r.Reason != "":
		case block != nil:
			r.Step, r.Reason, r.errorReport = block.Step, block.word, errorReport{}
		case r.Type == "":
			r.Step, r.errorReport = step, failure
		}
	})
}

func shortError(kind, message string) errorReport {
	kind, message = fmt.Sprintf("%.*s", errorTypeMax, kind), fmt.Sprintf("%.*s", detailMax, message)
	return errorReport{kind, message}
}

// panicked is the failure of a step or a handler that did not return.
type panicked struct{ error }

// describeError names the outermost type that is more than a wrapper.
func describeError(err error) errorReport {
	kind := "error"
	for inner := err; inner != nil; inner = errors.Unwrap(inner) {
		switch inner := inner.(type) {
		case *Error:
			if inner.Kind != ErrWork {
				kind = string(inner.Kind)
			}
		case *Unsent:
			kind = "NothingSent"
		case Doubt:
		case panicked:
			kind = "panic"
		default:
			name := TypeName(reflect.TypeOf(inner))
			if !strings.HasPrefix(name, "fmt.") && !strings.HasPrefix(name, "errors.") {
				return shortError(name, fmt.Sprint(inner))
			}
		}
	}
	return shortError(kind, fmt.Sprint(err))
}

// appendTo adds the report to a marker, if the server has asked for it.
func (r *reporter) appendTo(marker string) string {
	r.update(func(r *report) {
		r.isSent = true
		if IsComplete(marker) {
			r.errorReport = errorReport{}
		}
		hasRemains := !IsComplete(marker) || strings.HasPrefix(marker, markerEffects)
		if r.Verify || r.isWanted && (hasRemains || r.isLost) {
			marker += `; report="` + base64.RawURLEncoding.EncodeToString(r.Encode()) + `"`
		}
	})
	return marker
}

// Encode works on a copy, from which it removes what does not fit.
func (r report) Encode() (encoded []byte) {
	if r.Reason == "" && slices.Contains(r.timeoutsByName, r.Step) {
		r.Reason = "timeout_name"
	}

	var steps []stepReport
	if r.Steps != nil {
		steps = slices.Clone(*r.Steps)
		r.Steps, r.Finished = &steps, new(int)
	}
	for _, step := range steps {
		if step.State == stateFinished {
			*r.Finished++
		}
	}
	fits := func() bool {
		encoded, _ = Compact(r) // Strings and numbers can always be encoded.
		return len(encoded) <= reportMax || r.Verify && len(encoded) <= verifyReportMax
	}
	if !r.hasDetails || !fits() {
		for i := range steps {
			steps[i].Result = ""
		}
	}
	if !r.hasDetails || !fits() {
		r.Message = ""
		for i := range steps {
			steps[i].Message = ""
		}
	}
	for _, isOpen := range []bool{false, true} {
		// A step takes over 20 bytes, so a long list needs no encoding to be too long.
		for i := len(steps) - 1; (len(steps) > verifyReportMax/20 || !fits()) && i >= 0; i-- {
			if (steps[i].State == stateOpen) == isOpen && steps[i].Name != r.Step {
				steps = slices.Delete(steps, i, i+1)
				r.Omitted++
			}
		}
	}
	return encoded
}
