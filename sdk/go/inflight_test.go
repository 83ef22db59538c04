package oncegate

import (
	"context"
	"errors"
	"testing"
	"time"
)

func TestCloseWaitsForARunWithinItsLimit(t *testing.T) {
	client := NewInMemory()
	started, finish := make(chan struct{}), make(chan struct{})
	pay := func(context.Context, *Grant) (int, error) {
		close(started)
		<-finish
		return 7, nil
	}
	go func() { _, _ = Run(background, client, "jobs", "k", 1, pay) }()
	<-started

	impatient := *client
	impatient.protocol.requestTimeout = time.Millisecond
	expect(t, errors.Is(impatient.Close(), ErrInProgress), true)

	close(finish)
	expect(t, client.Close(), nil)
	outcome, _ := Execute(background, client, "jobs", "k", 1, returning(0, nil))
	expect(t, outcome, Outcome[int]{7, true})
}
