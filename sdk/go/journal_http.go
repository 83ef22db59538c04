package oncegate

import (
	"context"
	"errors"
	"net/http"
	"regexp"
	"runtime/debug"
)

type slotKey struct{}

var undecided = regexp.MustCompile(`(?i)^\s*(retryable|unknown)`)

// Begin begins the attempt of an HTTP request, given a context that derives from the request's.
// Call it after authentication, inside [Journal.Handler]. If the request has no
// Idempotency-Journal header, the attempt runs its steps and records nothing.
func (j *Journal) Begin(ctx context.Context) (*Attempt, error) {
	slot, _ := ctx.Value(slotKey{}).(*attemptSlot)
	if slot == nil {
		return nil, errorf(ErrJournal, "wrap the handler in Journal.Handler, inside any Middleware")
	}
	return slot.begin(ctx, j)
}

// Handler finishes a request's attempt when its response begins, and tells oncegate in a header
// whether the outcome is known. It logs a panic of an attempt, and responds with 500.
func (j *Journal) Handler(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, original *http.Request) {
		slot := &attemptSlot{header: original.Header.Values(journalHeader)}
		r := original.WithContext(context.WithValue(original.Context(), slotKey{}, slot))
		defer removeUploads(original, r)
		if slot.header == nil {
			next.ServeHTTP(w, r)
			slot.review()
			return
		}
		marking := &markingWriter{ResponseWriter: w, slot: slot, request: r}
		hasReturned := false
		defer func() {
			if marking.hasBegun || !slot.seal() {
				return
			}
			if hasReturned && r.Context().Err() == nil {
				marking.mark(http.StatusOK)
				return
			}
			if !hasReturned {
				slot.blame(panicked{errors.New("the handler panicked")})
			}
			marking.mark(http.StatusInternalServerError)
			if !hasReturned && executionFrom(r.Context()) != nil {
				return // Middleware reports the panic.
			}
			if cause := recover(); cause != nil && cause != http.ErrAbortHandler {
				j.log().Error("oncegate: panic", "cause", cause, "stack", string(debug.Stack()))
			}
			w.Header().Del("Content-Length")
			w.WriteHeader(http.StatusInternalServerError)
		}()
		next.ServeHTTP(marking, r)
		hasReturned = true
	})
}

// markingWriter sets the marker just before the response's head is written.
type markingWriter struct {
	http.ResponseWriter
	slot     *attemptSlot
	request  *http.Request
	hasBegun bool
}

func (w *markingWriter) mark(status int) {
	if w.hasBegun || status < http.StatusOK {
		return
	}
	w.hasBegun = true
	// A cancelled handler may have given up between two steps.
	gaveUp := status >= http.StatusBadRequest && w.request.Context().Err() != nil
	if gaveUp || undecided.MatchString(w.Header().Get("Idempotency-Outcome")) {
		status = http.StatusInternalServerError
	}
	if marker, _ := w.slot.finish(status); marker != "" {
		w.Header().Set(journalHeader, marker)
	}
}

func (w *markingWriter) WriteHeader(status int) {
	w.mark(status)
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
