package oncegate

// Responses that a framework writes after our handler has returned.

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"
)

// lateResponsePeriod is how long a framework's error handler may take to respond.
const lateResponsePeriod = 5 * time.Second

var errRespondedLate = errors.New("the handler has left its response to the framework")

// lateWriter is a writer of ours that can outlive its handler.
type lateWriter interface {
	hasResponded() bool
	// expectLateResponse is called as the handler returns. The proof may be nil.
	expectLateResponse(proof *silence)
}

// lateResponse is an execution's wait for the framework.
type lateResponse struct {
	proof   *silence
	once    sync.Once
	release func()
	// outerHeader is what outer middleware had set when the handler returned.
	outerHeader http.Header
}

func (l *lateResponse) conclude(report func()) {
	l.once.Do(func() {
		defer l.release()
		report()
	})
}

func (e *execution) hasResponded() bool { return e.status != 0 }

func (e *execution) expectLateResponse(proof *silence) {
	e.handler.isLate.Store(true)
	e.late = &lateResponse{proof: proof}
}

// awaitLateResponse keeps the grant after the handler has returned without a response.
func (e *execution) awaitLateResponse(release func()) {
	e.late.release = release
	e.mayBeRunning = e.isInterrupted()
	e.written = e.header.Clone()
	own := e.response().Headers

	// The server's implicit 200 does not pass through this writer, but needs the handler's headers.
	e.late.outerHeader = e.writer.Header().Clone()
	own.setOn(e.writer.Header())
	e.writer.Header().Del(journalHeader)

	if e.late.proof != nil && !e.mayBeRunning {
		e.late.proof.whenProven(func() {
			if !e.hasResponded() {
				e.late.conclude(func() { e.reportSilentSuccess(own) })
			}
		})
	}
	time.AfterFunc(lateResponsePeriod, func() {
		e.late.conclude(func() {
			e.client.protocol.log.Error("oncegate: a handler has not responded, so its outcome " +
				"is unknown; write a response, or use oncegin or onceecho")
			e.reportAfterResponse(object{})
		})
	})
}

func (e *execution) reportSilentSuccess(own headerLines) {
	header := http.Header{}
	own.setOn(header)
	if attempt := e.lateAttempt.Load(); attempt != nil {
		header.Set(journalHeader, attempt.Finish(http.StatusOK))
	}
	e.reportAfterResponse(object{"response": response{http.StatusOK, linesOf(header), []byte{}}})
}

func (e *execution) reportAfterResponse(outcome object) {
	if _, err := e.lease.report("/complete", outcome); err != nil {
		e.client.protocol.log.Error("oncegate: an outcome was not stored", "error", err)
	}
}

// finishIfLate completes the key with a late response, whose end nothing announces. gin and echo
// write a body in one piece, apart from the declaration of an XML document.
func (e *execution) finishIfLate() {
	if e.late == nil || e.late.release == nil {
		return
	}
	content := strings.TrimSpace(string(e.body))
	isPartial := content == "" && !sendsOnlyStatus(currentStack()) ||
		strings.HasSuffix(content, "?>")
	if e.written.Get("Content-Type") != "" && isPartial && !e.hasFailed {
		return
	}
	e.late.conclude(func() {
		if e.rest == nil {
			clear(e.writer.Header())
			maps.Copy(e.writer.Header(), e.late.outerHeader)
			e.finish(true)
		}
	})
	if e.rest == nil {
		// The wait has expired. Without a response, the client would get an implicit 200.
		e.report(nil)
	}
}

func sendsOnlyStatus(stack callStack) bool {
	return stack.isAfterGinChain() || slices.ContainsFunc(stack, func(name string) bool {
		return strings.HasSuffix(name, ").AbortWithStatus") ||
			strings.HasSuffix(name, ").NoContent")
	})
}

func (w *markingWriter) hasResponded() bool { return w.hasBegun }

func (w *markingWriter) expectLateResponse(proof *silence) {
	w.isLate = true
	w.proof = proof
	if outer, isOurs := w.ResponseWriter.(lateWriter); isOurs {
		outer.expectLateResponse(proof)
	}
}

// awaitLateResponse sets the marker that stands if nothing is written. Finishing the journal now
// would keep a failed handler from resuming. So it is finished once the handler is known to have
// succeeded. A gateway learns of that from its next attempt, which only replays.
func (w *markingWriter) awaitLateResponse() {
	marker := markerIncomplete
	if w.slot.isRequired() {
		marker += fmt.Sprintf("; database=%q", w.slot.request.database)
	}
	running := executionFrom(w.request.Context())
	switch attempt := w.slot.current(); {
	case w.slot.hasFailed():
	case attempt == nil || attempt.isFinished:
		marker, _ = w.slot.finish(http.StatusOK)
	case running != nil:
		running.lateAttempt.Store(attempt)
	case w.proof != nil:
		w.proof.whenProven(func() { attempt.Finish(http.StatusOK) })
	}
	w.Header().Set(journalHeader, marker)
}
