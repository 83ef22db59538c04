package oncegate_test

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"oncegate"
)

var ErrDeclined = errors.New("the card was declined")

func readmePolicy() oncegate.Option {
	policy := oncegate.WithErrorPolicy(func(err error) error {
		if errors.Is(err, ErrDeclined) {
			return &oncegate.FinalError{Type: "CardDeclined"}
		}
		return err
	})
	return policy
}

// dyingProvider stops listening at its first payment, and then redirects or drops the connection.
func dyingProvider(t *testing.T, payments *atomic.Int32) *httptest.Server {
	provider := httptest.NewUnstartedServer(nil)
	provider.Config.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet {
			return
		}
		_, _ = io.Copy(io.Discard, r.Body)
		payments.Add(1)
		_ = provider.Listener.Close()
		if r.URL.Path != "/redirect" {
			panic(http.ErrAbortHandler)
		}
		w.Header().Set("Connection", "close")
		http.Redirect(w, r, "/receipt", http.StatusSeeOther)
	})
	provider.Start()
	t.Cleanup(provider.Close)
	return provider
}

func TestReadmePolicyKeepsTheKeyOfAProviderThatPaysAndDies(t *testing.T) {
	for _, path := range []string{"/resend", "/redirect"} {
		var payments atomic.Int32
		provider := dyingProvider(t, &payments)
		// net/http resends only after a failure on a connection that it has used before.
		if _, err := provider.Client().Get(provider.URL); err != nil {
			t.Fatal(err)
		}
		pay := func(context.Context, *oncegate.Grant) (bool, error) {
			body := strings.NewReader("1")
			request, _ := http.NewRequest(http.MethodPost, provider.URL+path, body)
			request.Header.Set("Idempotency-Key", "k")
			_, err := provider.Client().Do(request)
			return true, err
		}

		client := oncegate.NewInMemory()
		_, first := oncegate.Run(context.Background(), client, "payouts", 1, 1, pay, readmePolicy())
		_, again := oncegate.Run(context.Background(), client, "payouts", 1, 1, pay, readmePolicy())
		if !errors.Is(first, syscall.ECONNREFUSED) || payments.Load() != 1 {
			t.Errorf("%s: %d payments, and then %v", path, payments.Load(), first)
		}
		if !errors.Is(again, oncegate.ErrIndeterminate) {
			t.Errorf("%s: the redelivery got %v", path, again)
		}
	}
}
