package hosts

// A private part of another library that has changed must give "unknown", and never a guess.

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"oncegate/internal/core"
)

func expect(t *testing.T, got, want any) {
	t.Helper()
	if got != want {
		t.Errorf("got %v, want %v", got, want)
	}
}

// rename makes a probe look for a frame that does not exist.
func rename(t *testing.T, frame *string, isShown *func() bool, probe func() bool) {
	name, shown := *frame, *isShown
	t.Cleanup(func() { *frame, *isShown = name, shown })
	*frame, *isShown = "renamed", probe
}

func TestFailureIsUnknownIfPanicsAreHidden(t *testing.T) {
	failed, _ := All{}.Failed(&core.HandlerState{}, http.StatusBadRequest)
	expect(t, failed, core.No)

	rename(t, &panicFrame, &showsPanics, probePanic)
	failed, reason := All{}.Failed(&core.HandlerState{}, http.StatusBadRequest)
	expect(t, failed, core.Unknown)
	expect(t, reason, errHiddenPanics)
}

func TestEvery503IsDoubtfulIfTimeoutHandlerIsHidden(t *testing.T) {
	var log strings.Builder
	logger := slog.New(slog.NewTextHandler(&log, nil))
	expect(t, MayBeOfTimeoutHandler(logger, CurrentStack()), false)

	rename(t, &timeoutFrame, &showsTimeouts, probeTimeout)
	expect(t, MayBeOfTimeoutHandler(logger, CurrentStack()), true)
	expect(t, strings.Contains(log.String(), "TimeoutHandler"), true)
}

func TestA200IsDoubtfulIfGinRenamesItsEngine(t *testing.T) {
	known := CallStack{ginChainFrame, ginEngineFrame, ginServerFrame}
	expect(t, failure(&core.HandlerState{}, http.StatusOK, known), nil)

	renamed := CallStack{ginPackage + ".(*Engine).dispatch", ginServerFrame}
	expect(t, failure(&core.HandlerState{}, http.StatusOK, renamed), errUnknownGin)
	expect(t, failure(&core.HandlerState{}, http.StatusCreated, renamed), nil)
}

func TestTimeoutIsUnknownIfConnectChangesItsText(t *testing.T) {
	for text, want := range map[string]core.Answer{
		"deadline_exceeded: too slow": core.Yes,
		"not_found":                   core.No,
		"[DeadlineExceeded] too slow": core.Unknown,
	} {
		expect(t, connectTimedOut(errors.New(text)), want)
	}
}

// strayBesideAnotherStep returns the answers for work that ignores the refusal of its write, and
// for correct work that is running on another goroutine meanwhile.
func strayBesideAnotherStep(t *testing.T) (own, other core.Answer) {
	answers := make(chan core.Answer)
	stray := func() { expect(t, CheckOutsideStep(context.Background()) != nil, true) }
	other = All{}.RunGuardedWork(func() {
		go func() { answers <- All{}.RunGuardedWork(stray) }()
		own = <-answers
	})
	return own, other
}

func TestStrayWriteIsUnknownIfGoroutinesHaveNoNumber(t *testing.T) {
	var log strings.Builder
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(slog.New(slog.NewTextHandler(&log, nil)))

	own, other := strayBesideAnotherStep(t)
	expect(t, own, core.Yes)
	expect(t, other, core.No)
	expect(t, log.String(), "")

	defer func(known *regexp.Regexp) { stackHeading = known }(stackHeading)
	stackHeading = regexp.MustCompile(`^renamed (\d+) `)
	own, other = strayBesideAnotherStep(t)
	expect(t, own, core.Unknown)
	expect(t, other, core.Unknown)
	expect(t, strings.Contains(log.String(), "this version of Go"), true)
	expect(t, All{}.RunGuardedWork(func() {}), core.No)
}
