package oncegate

// What needs no database. The journal's rules and crashes are tested in sdk/tests.

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"
)

func echoKey(_ context.Context, key string) (string, error) { return key, nil }

func TestUnsentStepDoesNotReleaseTheKeyAfterAnotherHasRun(t *testing.T) {
	client, journal := NewInMemory(), &Journal{}
	work := func(ctx context.Context, grant *Grant) (int, error) {
		attempt, _ := journal.BeginWork(ctx, grant)
		key, _ := Call(ctx, attempt, "charge", echoKey, WithFallbackKey("order-1"))
		expect(t, key, "order-1")
		return 0, NothingSent(nil)
	}
	_, err := Run(background, client, "jobs", "k", 1, work)
	expect(t, details(err).Kind, ErrWork)
	expect(t, retry(client), ErrIndeterminate)
}

func TestStepsRunOutsideEachOtherAndBeforeTheResponse(t *testing.T) {
	attempt, _ := new(Journal).BeginHeader(background, nil)
	_, err := CallOnce(background, attempt, "outer", func(ctx context.Context) (string, error) {
		return Call(ctx, attempt, "inner", echoKey)
	})
	expect(t, errors.Is(err, ErrJournal), true)

	attempt, _ = new(Journal).BeginHeader(background, nil)
	expect(t, attempt.Finish(http.StatusOK), "")
	_, err = Call(background, attempt, "late", echoKey)
	expect(t, errors.Is(err, ErrJournal), true)
}

func TestJournalOutsideTheMiddlewareIsRefused(t *testing.T) {
	journal := &Journal{}
	var err error
	journal.Handler(http.HandlerFunc(func(_ http.ResponseWriter, outer *http.Request) {
		serveGranted(outer.Context(), func(_ http.ResponseWriter, r *http.Request) {
			_, err = journal.Begin(r.Context())
		})
	})).ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/", nil))
	expect(t, errors.Is(err, ErrJournal), true)
}

func TestHandlerThatGivesUpDoesNotTryToFinish(t *testing.T) {
	journal := &Journal{}
	// Trying to finish shows as a block, because a recorded step is unvisited.
	record := &JournalRecord{Steps: []StepRecord{{Name: "save"}}}
	markers := map[int]string{0: "incomplete", 499: "incomplete", 201: `blocked; step="save"`}
	for status, marker := range markers {
		ctx, cancel := context.WithCancel(background)
		request := httptest.NewRequest(http.MethodPost, "/", nil).WithContext(ctx)
		request.Header.Set(journalHeader, "present")
		recorder := httptest.NewRecorder()
		journal.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			slot := r.Context().Value(slotKey{}).(*attemptSlot)
			attempt := newAttempt(r.Context(), journal, slot)
			attempt.record = record
			slot.fill(attempt)
			if cancel(); status != 0 {
				w.WriteHeader(status)
			}
		})).ServeHTTP(recorder, request)
		expect(t, recorder.Result().Header.Get(journalHeader), marker)
	}
}
