package main

// Calls with real HTTP clients: cancellations, temporary failures and Stripe's library.

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"github.com/stripe/stripe-go/v84"
	"golang.org/x/sync/errgroup"

	"oncegate"
)

func echoKey(_ context.Context, key string) (string, error) { return key, nil }

func newProvider(t *testing.T, handler http.HandlerFunc) string {
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	return server.URL
}

func fetch(ctx context.Context, address string) (int, error) {
	request := must(http.NewRequestWithContext(ctx, http.MethodPost, address, nil))
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return 0, err
	}
	return response.StatusCode, response.Body.Close()
}

func TestSiblingsErrorNeitherBecomesACallsNorKeepsItFromFinishing(t *testing.T) {
	needsOneDialect(t)
	j := newJournal(t, 2)
	charging := make(chan bool)
	hanging := newProvider(t, func(_ http.ResponseWriter, r *http.Request) {
		close(charging)
		<-r.Context().Done()
	})
	healthy := newProvider(t, func(http.ResponseWriter, *http.Request) {})

	for _, marker := range []string{"incomplete", "complete; effects"} {
		attempt := must(begin(t, j))
		group, shared := errgroup.WithContext(background)
		group.Go(func() error {
			_, err := oncegate.CallOnce(shared, attempt, "seat",
				func(context.Context) (int, error) {
					<-charging
					return 0, &oncegate.FinalError{Type: "SeatTaken"}
				})
			return err
		})
		// The first attempt ignores its work's context. The second meets a group that has failed.
		charge := func(context.Context, string) (int, error) { return fetch(shared, hanging) }
		if marker != "incomplete" {
			<-shared.Done()
			charge = func(ctx context.Context, _ string) (int, error) { return fetch(ctx, healthy) }
		}
		_, err := oncegate.Call(shared, attempt, "charge", charge)
		expect(t, errors.Is(err, oncegate.ErrWork), marker == "incomplete")
		expect(t, errors.Is(group.Wait(), oncegate.ErrFinal), true)
		expect(t, attempt.Finish(409), marker)
	}
}

func TestReturnedOutageIsNoResultOfARequiredJournal(t *testing.T) {
	needsOneDialect(t)
	j := newJournal(t, 1)
	outage := func(context.Context, string) (stripe.APIResponse, error) {
		return stripe.APIResponse{StatusCode: http.StatusServiceUnavailable}, nil
	}
	required := must(begin(t, j, pinTo(t, j))).FinalOn(oncegate.ErrorAs[error](nil))
	_, err := oncegate.Call(background, required, "charge", outage)
	expect(t, errors.Is(err, oncegate.ErrWork), true)

	released := must(begin(t, j, "; verify"))
	must(oncegate.Call(background, released, "charge", outage))
	expect(t, fmt.Sprint(reportOf(released).Warnings), "[temporary-result]")
}

func TestStripesResponsesAndDeclinesReplay(t *testing.T) {
	needsOneDialect(t)
	j := newJournal(t, 1)
	const intent = `{"id": "pi_1", "client_secret": "pi_1_secret"}`
	var requests atomic.Int64
	address := newProvider(t, func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		switch r.FormValue("payment_method") {
		case "good":
			fmt.Fprint(w, intent)
			return
		case "busy":
			w.Header().Set("Idempotency-Problem", "key-in-progress; retryable=?1")
		}
		w.WriteHeader(http.StatusPaymentRequired)
		fmt.Fprintf(w, `{"error": {"type": "card_error", "payment_intent": %s}}`, intent)
	})
	backends := stripe.NewBackendsWithConfig(&stripe.BackendConfig{URL: &address})
	intents := stripe.NewClient("sk_test_local", stripe.WithBackends(backends)).V1PaymentIntents

	for range 2 {
		attempt := must(begin(t, j, pinTo(t, j), "; verify"))
		attempt = attempt.FinalOn(oncegate.ErrorAs[*stripe.Error](nil))
		pay := func(card string) (*stripe.PaymentIntent, error) {
			params := &stripe.PaymentIntentCreateParams{PaymentMethod: &card}
			return oncegate.Call(background, attempt, card,
				func(ctx context.Context, key string) (*stripe.PaymentIntent, error) {
					params.SetIdempotencyKey(key)
					return intents.Create(ctx, params)
				})
		}
		expect(t, must(pay("good")).ID, "pi_1")

		var decline *oncegate.FinalError
		_, err := pay("secure")
		expect(t, errors.As(err, &decline), true)
		expect(t, fmt.Sprint(decline.Type, decline.Data), "stripe.Error<nil>")

		_, err = pay("busy")
		expect(t, errors.Is(err, oncegate.ErrFinal), false)
		expect(t, len(reportOf(attempt).Warnings), 0)
	}
	expect(t, requests.Load(), int64(4))
}
