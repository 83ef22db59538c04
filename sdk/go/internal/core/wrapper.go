package core

import (
	"context"
	"net/http"
	"regexp"
	"runtime/debug"
	"strings"
)

var undecided = regexp.MustCompile(`(?i)^\s*(retryable|unknown)`)

func (j *Journal) Begin(ctx context.Context) (*Attempt, error) {
	slot := ValueIn[*Slot](ctx, slotKey{})
	if slot == nil {
		return nil, Errorf(ErrJournal, "Begin needs the context of a request that has passed "+
			"Journal.Routes or Journal.Handler, or Middleware.WithJournal if you use Middleware")
	}
	return slot.Begin(ctx, j)
}

// serve calls the handler with this slot, and marks its response.
func (s *Slot) serve(w http.ResponseWriter, original *http.Request, next http.Handler) {
	ctx := context.WithValue(original.Context(), slotKey{}, s)
	r := original.WithContext(context.WithValue(ctx, ambientKey{}, s))
	defer RemoveUploads(original, r)
	if len(s.header) == 0 {
		next.ServeHTTP(w, r)
		s.review()
		return
	}

	defer watchedSlots.watch(s)()

	marking := &markingWriter{ResponseWriter: w, slot: s, request: r}
	hasReturned := false
	defer func() {
		switch {
		case marking.hasBegun:
		case !s.hasMarker():
			if !hasReturned {
				// An outer layer may respond to the panic.
				marking.mark(http.StatusInternalServerError)
			}
		case hasReturned:
			marking.endWithoutResponse()
		case ProtectionIn(ctx) != nil:
			s.Blame(ErrPanicked)
			marking.mark(http.StatusInternalServerError) // Middleware reports the panic.
		default:
			s.Blame(ErrPanicked)
			marking.fail()
			cause := recover()
			if cause != nil && cause != http.ErrAbortHandler && !marking.isElsewhere() {
				stack := string(debug.Stack())
				s.journal.Log().Error("oncegate: panic", "cause", cause, "stack", stack)
			}
		}
	}()
	next.ServeHTTP(marking, r)
	hasReturned = true
}

// markingWriter sets the marker just before the response's head is written.
type markingWriter struct {
	http.ResponseWriter
	slot     *Slot
	request  *http.Request
	hasBegun bool
}

func (w *markingWriter) endWithoutResponse() {
	if w.request.Context().Err() != nil {
		w.fail()
	} else {
		w.mark(http.StatusOK)
	}
}

func (w *markingWriter) fail() {
	w.Header().Del("Content-Length")
	w.WriteHeader(http.StatusInternalServerError)
}

// mark finishes the attempt, unless the response has begun.
func (w *markingWriter) mark(status int) {
	if w.hasBegun || status < http.StatusOK {
		return
	}
	w.hasBegun = true
	if w.slot.Seal() && w.isUndecided(status) {
		status = http.StatusInternalServerError
	}
	marker, _ := w.slot.Finish(status)
	// A handler that has set its own marker has begun where this slot could not see it.
	if marker != "" && (marker != markerNotBegun || w.Header()[JournalHeader] == nil) {
		w.Header().Set(JournalHeader, marker)
	}
}

// isUndecided reports whether the handler may have stopped between two steps.
func (w *markingWriter) isUndecided(status int) bool {
	failed, reason := w.slot.handler.ask(w.slot.journal.Log(), status)
	if failed == Unknown {
		w.slot.attempt.reporter.warn("hidden-panic")
	}
	if countsAsFailure(failed) {
		w.slot.Blame(reason)
		return true
	}
	gaveUp := status >= http.StatusBadRequest && w.request.Context().Err() != nil
	return gaveUp || undecided.MatchString(w.Header().Get("Idempotency-Outcome"))
}

// isElsewhere reports whether the marker says that this database cannot run the request.
func (w *markingWriter) isElsewhere() bool {
	word, _, _ := strings.Cut(w.Header().Get(JournalHeader), ";")
	return word == markerWrongDatabase || word == markerMissing
}

func (w *markingWriter) WriteHeader(status int) {
	w.mark(status)
	if w.isElsewhere() {
		status = http.StatusServiceUnavailable
	}
	w.ResponseWriter.WriteHeader(status)
}

func (w *markingWriter) Write(data []byte) (int, error) {
	w.mark(http.StatusOK)
	return w.ResponseWriter.Write(data)
}

func (w *markingWriter) Flush() {
	w.mark(http.StatusOK)
	_ = http.NewResponseController(w.ResponseWriter).Flush() // A failure shows in the next Write.
}

// Unwrap lets [http.ResponseController] set deadlines.
func (w *markingWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }
