package oncegate

import (
	"context"
	"encoding/json"
	"errors"
	"math"
	"strings"
	"testing"
)

// sequence is an iter.Seq, which Go 1.22 lacks.
type sequence func(yield func(int) bool)

func onePayment(yield func(int) bool) { yield(7) }

// drained is an iterator whose encoding does its work.
type drained sequence

func (d drained) MarshalJSON() ([]byte, error) {
	var all []int
	d(func(value int) bool { all = append(all, value); return true })
	return json.Marshal(all)
}

func kindOfRun[T any](client *Client, result T) Kind {
	_, err := Run(background, client, "jobs", "k", 1, returning(result, nil))
	return details(err).Kind
}

func TestDeferredResultTypeIsRefusedBeforeTheClaim(t *testing.T) {
	client := NewInMemory()
	expect(t, kindOfRun(client, sequence(onePayment)), ErrRejected)
	expect(t, kindOfRun(client, make(<-chan error)), ErrRejected)
	expect(t, kindOfRun(client, []func() error{}), ErrRejected)
	expect(t, kindOfRun(client, map[string][]chan int{}), ErrRejected)
	expect(t, retry(client), Kind(""))
}

// refusing is a value whose marshaler fails as if nothing had been sent.
type refusing struct{ calls *int }

func (r refusing) MarshalJSON() ([]byte, error) {
	*r.calls++
	return nil, NothingSent(nil)
}

func TestResultThatJSONCannotHoldLeavesTheOutcomeUnknown(t *testing.T) {
	type future struct{ done chan struct{} }
	type payout struct {
		ID    string
		Offer any `json:"offer,omitempty"`
	}
	cycle := []any{nil, nil}
	cycle[0], cycle[1] = cycle, cycle
	calls := 0
	releasesAll := WithErrorPolicy(NothingSent)
	for path, result := range map[string]any{
		"result ":             sequence(onePayment),
		"result[1] ":          []any{1, func() {}},
		"result.offer ":       payout{"po_1", make(chan int)},
		"result.paid[0] ":     map[string]any{"id": 1, "paid": []*future{{make(chan struct{})}}},
		"result[0].offer[1] ": []payout{{"po_1", []float64{1, math.NaN()}}},
		"result.ID ":          payout{ID: "\xff"},
		"result.own ":         map[string]any{"own": refusing{&calls}},
		"result[0][0][0]":     cycle,
	} {
		client := NewInMemory()
		_, outer := Run(background, client, "jobs", "outer", 1,
			func(ctx context.Context, _ *Grant) (int, error) {
				value, err := Run(ctx, client, "jobs", "k", 1, returning(result, nil), releasesAll)
				expect(t, details(err).Kind, ErrSerialization)
				expect(t, value != nil && strings.Contains(err.Error(), path), true)
				return 0, err
			}, releasesAll)
		expect(t, details(outer).Kind, ErrWork)
		expect(t, retry(client), ErrIndeterminate)

		attempt, _ := (&Journal{}).BeginHeader(background, nil)
		pay := func(context.Context) (any, error) { return result, nil }
		_, err := CallOnce(background, attempt, "pay", pay)
		expect(t, errors.Is(err, ErrBlocked) && strings.Contains(err.Error(), path), true)
	}
	expect(t, calls, 2) // Once for the run and once for the step.
}

func TestFinishedWorkCompletesItsKey(t *testing.T) {
	type tree []tree
	type receipt struct {
		ID     string
		Cancel func() `json:"-"`
		done   chan struct{}
	}
	expect(t, kindOfRun(NewInMemory(), tree{{}}), Kind(""))
	expect(t, kindOfRun(NewInMemory(), receipt{"po_1", func() {}, make(chan struct{})}), Kind(""))
	expect(t, kindOfRun[any](NewInMemory(), []any{drained(onePayment)}), Kind(""))
	expect(t, kindOfRun(NewInMemory(), struct{}{}), Kind(""))
	expect(t, kindOfRun[any](NewInMemory(), nil), Kind(""))
}

func TestUndecodableResultCompletesItsKey(t *testing.T) {
	client := NewInMemory()
	for range 2 {
		expect(t, kindOfRun[error](client, &FinalError{}), ErrNotReplayable)
	}
}
