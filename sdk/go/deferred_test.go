package oncegate

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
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

func TestDeferredWorkInAResultLeavesTheOutcomeUnknown(t *testing.T) {
	type future struct{ done chan struct{} }
	type receipt struct {
		ID       string
		Payments sequence
	}
	type task struct{ Pay, Undo func() }
	shared := &future{make(chan struct{})}
	releasesAll := WithErrorPolicy(NothingSent)
	for _, result := range []any{
		sequence(onePayment), make(chan int), []any{1, func() {}},
		map[string]any{"paid": []*future{{make(chan struct{})}}},
		receipt{"po_1", onePayment}, task{Pay: func() {}},
		map[string]any{"pay": func() {}, "undo": []any{func() {}}},
		map[string]any{"first": shared, "second": shared},
		map[string]any{"id": 1, "cancel": func() {}, "payments": sequence(onePayment)},
		map[string]any{"id": 1, "payments": make(chan int)},
	} {
		client := NewInMemory()
		_, err := Run(background, client, "jobs", "k", 1, returning(result, nil), releasesAll)
		expect(t, details(err).Kind, ErrWork)
		expect(t, retry(client), ErrIndeterminate)

		attempt, _ := (&Journal{}).BeginHeader(background, nil)
		pay := func(context.Context) (any, error) { return result, nil }
		_, err = CallOnce(background, attempt, "pay", pay)
		expect(t, errors.Is(err, ErrBlocked), true)
	}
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

	cycle := []any{nil, nil}
	cycle[0], cycle[1] = cycle, cycle
	request := &http.Request{Cancel: make(chan struct{})}
	type future struct{ done chan struct{} }
	type payout struct {
		ID     string
		Cancel any
	}
	for _, result := range []any{
		cycle, struct{ Undo func() }{}, &http.Response{Request: request}, payout{"po_1", func() {}},
		map[string]any{"id": "po_1", "cancel": func() {}},
		[]any{map[string]any{"order": payout{ID: "po_1"}, "hooks": []func(){func() {}}}},
		payout{"po_1", map[string]any{"undo": func() {}}},
		payout{"po_1", &future{make(chan struct{})}},
	} {
		client := NewInMemory()
		expect(t, kindOfRun(client, result), ErrNotReplayable)
		expect(t, retry(client), ErrNotReplayable)
	}
}
