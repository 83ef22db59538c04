package oncegate

// What only the Go client has. The shared scenarios are in sdk/tests.

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"io"
	"reflect"
	"testing"
	"time"
)

// The released forms must keep compiling.
var (
	_ = Journal{nil, 0, nil}
	_ = StepRecord{"", "", "", nil, 0}

	_ func(context.Context, *Attempt, string,
		func(context.Context) (int, error)) (int, error) = CallOnce[int]
	_ func(context.Context, *Attempt, string,
		func(context.Context, *sql.Tx) (int, error)) (int, error) = Transaction[int]
)

var background = context.Background()

func returning[T any](value T, err error) func(context.Context, *Grant) (T, error) {
	return func(context.Context, *Grant) (T, error) { return value, err }
}

// retry returns the kind of error that another run of the key "k" gets.
func retry(client *Client) Kind {
	_, err := Run(background, client, "jobs", "k", 1, returning(0, nil))
	return details(err).Kind
}

// reopened returns another client of the same records.
func reopened(closed *Client) *Client {
	return &Client{protocol: newProtocol(closed.protocol.send, Config{})}
}

func expect(t *testing.T, got, want any) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

type opaque struct{ amount int }

func TestOrdinaryValuesAreReplayedExactly(t *testing.T) {
	type receipt struct {
		At     time.Time
		ID     uint64
		Raw    []byte
		Hidden opaque `json:"-"`
	}
	client := NewInMemory()
	paid := receipt{At: time.Unix(1, 2).UTC(), ID: 1<<64 - 1, Raw: []byte{255}}
	for _, replayed := range []bool{false, true} {
		outcome, err := Execute(background, client, "jobs", 1, paid, returning(paid, nil))
		expect(t, err, nil)
		expect(t, outcome, Outcome[receipt]{paid, replayed})
	}
}

func TestAmbiguousPayloadsAreRejectedBeforeTheClaim(t *testing.T) {
	type Embedded struct{ amount int }
	client := NewInMemory()
	for _, payload := range []any{
		opaque{1}, []any{&opaque{1}}, struct{ Embedded }{Embedded{1}}, struct{ Order opaque }{},
		"\xff", map[string]int{"\xff": 1}, func() {},
	} {
		_, err := Run(background, client, "jobs", "k", payload, returning(0, nil))
		expect(t, details(err).Kind, ErrRejected)
	}
	_, err := Run(background, client, "jobs", "\xff", 1, returning(0, nil))
	expect(t, details(err).Kind, ErrRejected)
	_, err = Run(background, client, "jobs", "k", 1, returning(0, nil), WithSubAccount("\xff"))
	expect(t, details(err).Kind, ErrRejected)
	expect(t, retry(client), Kind(""))
}

func TestErrorDecidesTheKey(t *testing.T) {
	policy := WithErrorPolicy(func(err error) error {
		if errors.Is(err, io.ErrClosedPipe) {
			return NothingSent(err)
		} else if errors.Is(err, io.EOF) {
			return &FinalError{Type: "Declined"}
		}
		return nil
	})
	inner := NewInMemory()
	_, nested := Run(background, inner, "inner", 1, 1, returning(0, io.ErrClosedPipe), policy)
	_, stored := Run(background, inner, "inner", 1, 1, returning(0, io.EOF), policy)
	for failure, want := range map[error]Kind{
		io.ErrClosedPipe: "",
		fmt.Errorf("pay: %w", NothingSent(io.EOF)): "",
		io.EOF:           ErrFinal,
		io.ErrShortWrite: ErrIndeterminate,
		errors.Join(NothingSent(nil), io.ErrShortWrite): ErrIndeterminate,
		fmt.Errorf("step: %w", nested):                  ErrIndeterminate,
		errors.Unwrap(stored):                           ErrIndeterminate,
	} {
		t.Run(failure.Error(), func(t *testing.T) {
			client := NewInMemory()
			_, err := Run(background, client, "jobs", "k", 1, returning(0, failure), policy)
			expect(t, errors.Is(err, failure), want != ErrFinal)
			expect(t, retry(client), want)
		})
	}
}

func TestPanicLeavesTheOutcomeUnknown(t *testing.T) {
	client := NewInMemory()
	results := RunBatch(background, client, "jobs", []Item[string, int]{{"k", 1}, {"other", 2}},
		func(_ context.Context, _ *Grant, n int) (int, error) { return 2 / (n - 1), nil })
	expect(t, details(results[0].Err).Kind, ErrWork)
	expect(t, results[1], ItemResult[int]{Outcome: Outcome[int]{Value: 2}})
	expect(t, retry(client), ErrIndeterminate)
}

func TestGrantThatArrivesAfterCancellationIsReleased(t *testing.T) {
	client, hasReturned := NewInMemory(), make(chan struct{})
	ctx, cancel := context.WithCancel(background)
	send := client.protocol.send
	client.protocol.send = func(path string, body []byte, timeout time.Duration) (reply, error) {
		cancel()
		<-hasReturned
		return send(path, body, timeout)
	}
	_, err := Run(ctx, client, "jobs", "k", 1, returning(0, io.EOF))
	close(hasReturned)
	expect(t, errors.Is(err, context.Canceled) && errors.Is(err, ErrUnavailable), true)
	expect(t, client.Close(), nil)
	expect(t, retry(reopened(client)), Kind(""))
}

func TestResultIsStoredAfterCancellation(t *testing.T) {
	client := NewInMemory()
	ctx, cancel := context.WithCancel(background)
	_, err := Run(ctx, client, "jobs", "k", 1, func(_ context.Context, grant *Grant) (bool, error) {
		cancel()
		return grant.LeaseLost(), grant.Context().Err()
	})
	expect(t, err, nil)
	outcome, _ := Execute(background, client, "jobs", "k", 1, returning(true, nil))
	expect(t, outcome, Outcome[bool]{Replayed: true})
}
