package core_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"reflect"
	"strings"
	"testing"

	. "oncegate"
	"oncegate/internal/core"
)

type cardError struct{ Code, Card string }

func (e *cardError) Error() string { return "declined " + e.Card }

func loggingJournal() (*Journal, *strings.Builder) {
	core.ForgetWarnings()
	log := &strings.Builder{}
	return &Journal{Logger: slog.New(slog.NewTextHandler(log, nil))}, log
}

func unjournaled() (*Attempt, *strings.Builder) {
	journal, log := loggingJournal()
	attempt, _ := journal.BeginHeader(background, nil)
	return attempt, log
}

func charge[T any](attempt *Attempt, result T, failure error) error {
	_, err := CallOnce(background, attempt, "charge", func(context.Context) (T, error) {
		return result, failure
	})
	return err
}

func TestRuleKeepsOnlyTheNameOfAnErrorsType(t *testing.T) {
	attempt, log := unjournaled()
	original := fmt.Errorf("pay: %w", &cardError{"expired", "4242"})
	err := charge(attempt.FinalOn(ErrorAs[*cardError](nil)), 0, original)
	var stored *FinalError
	expect(t, errors.Is(err, ErrFinal) && errors.As(err, &stored), true)
	expect(t, errors.As(err, new(*cardError)), false)
	expect(t, stored.Type, "core_test.cardError")
	expect(t, stored.Data, nil)
	expect(t, strings.Contains(err.Error(), "4242"), false)
	key, _ := Call(background, attempt, "refund", echoKey, WithKey("own"), WithFallbackKey("other"))
	expect(t, key, "own")
	expect(t, attempt.Finish(http.StatusPaymentRequired), "")
	expect(t, log.String(), "")
}

// attemptOf returns an attempt that records nothing, but may have the rules of a required journal.
func attemptOf(isRequired bool) (*Attempt, *strings.Builder) {
	attempt, log := unjournaled()
	(*core.Attempt)(attempt).Require(isRequired)
	return attempt, log
}

type (
	holdTimedOut struct{}
	slowLookup   struct{}
)

func (*holdTimedOut) Error() string { return "the hold has expired" }
func (*slowLookup) Error() string   { return "no answer" }
func (*slowLookup) Timeout() bool   { return true }

func TestOnlyARuleThatNamesATimeoutMakesItFinal(t *testing.T) {
	ofSocket := &net.OpError{Err: os.ErrDeadlineExceeded}
	ofGRPC := errors.New("rpc error: code = DeadlineExceeded desc = context deadline exceeded")
	for _, it := range []struct {
		rule                   ErrorRule
		failure                error
		ordinarily, ifRequired Kind
	}{
		{ErrorIs(os.ErrDeadlineExceeded), ofSocket, ErrFinal, ErrWork},
		{ErrorIs(context.DeadlineExceeded), context.DeadlineExceeded, ErrFinal, ErrWork},
		{ErrorAs[*slowLookup](nil), fmt.Errorf("tax: %w", &slowLookup{}), ErrFinal, ErrWork},
		{ErrorAs[*holdTimedOut](nil), &holdTimedOut{}, ErrFinal, ErrFinal},
		{ErrorAs[*net.OpError](nil), ofSocket, ErrWork, ErrWork},
		{ErrorAs[net.Error](nil), ofSocket, ErrWork, ErrWork},
		{ErrorAs[error](nil), &holdTimedOut{}, ErrWork, ErrWork},
		{ErrorAs[error](nil), fmt.Errorf("pay: %w", ofGRPC), ErrWork, ErrWork},
		{ErrorIs(context.Canceled), context.Canceled, ErrWork, ErrWork},
	} {
		for isRequired, want := range map[bool]Kind{false: it.ordinarily, true: it.ifRequired} {
			attempt, _ := attemptOf(isRequired)
			expect(t, core.Details(charge(attempt.FinalOn(it.rule), 0, it.failure)).Kind, want)
		}
	}
}

func TestRulesSelectOnlyConclusiveErrors(t *testing.T) {
	errFunds, all := errors.New("insufficient funds"), ErrorAs[error](nil)
	for _, it := range []struct {
		rule    ErrorRule
		failure error
		kind    Kind
	}{
		{ErrorIs(errFunds), errFunds, ErrFinal},
		{ErrorIs(errFunds), &FinalError{Type: "Own"}, ErrFinal},
		{ErrorPolicy(func(error) error { return &FinalError{} }), &cardError{}, ErrFinal},
		{all, &cardError{}, ErrFinal},
		{ErrorAs(func(e *cardError) bool { return e.Code != "" }), &cardError{}, ErrWork},
		{ErrorAs(func(error) bool { panic("broken") }), errFunds, ErrWork},
		{all, NothingSent(errFunds), ErrWork},
		{all, &net.OpError{Err: os.ErrDeadlineExceeded}, ErrWork},
		{all, fmt.Errorf("relay: %w", core.Errorf(ErrInProgress, "")), ErrWork},
		{all, context.DeadlineExceeded, ErrWork},
		{all, errors.Join(errFunds, errors.New("timeout")), ErrWork},
		{all, core.Errorf(ErrFinal, "of a nested run"), ErrWork},
	} {
		attempt, _ := unjournaled()
		err := charge(attempt.FinalOn(it.rule), 0, it.failure)
		expect(t, core.Details(err).Kind, it.kind)
		expect(t, errors.Is(err, errFunds), errors.Is(it.failure, errFunds))
	}
}

func TestWorkerEndsWithTheFinalErrorOfAStep(t *testing.T) {
	client := NewInMemory()
	work := func(ctx context.Context, grant *Grant) (int, error) {
		attempt, _ := new(Journal).BeginWork(ctx, grant)
		return 0, charge(attempt, 0, &FinalError{Type: "Declined"})
	}
	_, err := Run(background, client, "jobs", "k", 1, work)
	expect(t, core.Details(err).Kind, ErrFinal)
	expect(t, retry(client), ErrFinal)
}

func TestHandlerThatWouldBeStuckLogsWhy(t *testing.T) {
	journal, log := loggingJournal()
	journal.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		attempt, _ := journal.Begin(r.Context())
		http.Error(w, charge(attempt, 0, &cardError{}).Error(), http.StatusPaymentRequired)
	})).ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, "/", nil))
	expect(t, strings.Contains(log.String(), "FinalOn"), true)
	expect(t, strings.Contains(log.String(), "charge"), true)
}

func TestLossyResultWarnsAndUndecodableOneBlocks(t *testing.T) {
	type receipt struct{ ID, cents int }
	attempt, log := unjournaled()
	expect(t, charge(attempt, []receipt{{1, 0}, {2, 500}}, nil), nil)
	expect(t, strings.Contains(log.String(), "receipt.cents"), true)

	attempt, _ = unjournaled()
	expect(t, core.Details(charge[error](attempt, &cardError{}, nil)).Kind, ErrBlocked)
}

func TestNestedStepIsRefusedWithAnyContext(t *testing.T) {
	attempt, _ := unjournaled()
	_, err := CallOnce(background, attempt, "outer", func(context.Context) (string, error) {
		return Call(background, attempt, "inner", echoKey)
	})
	expect(t, errors.Is(err, ErrJournal), true)
}

// Journals and reports have these names, which earlier releases wrote.
func TestOwnErrorsKeepTheirStoredTypeNames(t *testing.T) {
	expect(t, core.TypeName(reflect.TypeOf(ErrFinal)), "oncegate.Kind")
	expect(t, core.TypeName(reflect.TypeFor[*BlockedError]()), "oncegate.BlockedError")
	expect(t, core.TypeName(reflect.TypeFor[*net.OpError]()), "net.OpError")
}
