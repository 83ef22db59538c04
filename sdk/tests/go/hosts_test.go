package main

// Puts a real Go library into a situation of ../test_hosts.py. Each probe returns the host's
// answer, and what the application then sees.

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/labstack/echo/v5"
	"github.com/stripe/stripe-go/v84"

	"oncegate"
	"oncegate/internal/core"
	"oncegate/internal/hosts"
	"oncegate/onceecho"
	"oncegate/oncegin"
)

// spy keeps the answers to the questions that the core asks.
type spy struct {
	hosts.All
	wrote, timedOut, failed answers
}

func (s *spy) Wrote(text string) core.Answer  { return s.wrote.note(s.All.Wrote(text)) }
func (s *spy) TimedOut(err error) core.Answer { return s.timedOut.note(s.All.TimedOut(err)) }

func (s *spy) Failed(handler *core.HandlerState, status int) (core.Answer, error) {
	failed, reason := s.All.Failed(handler, status)
	return s.failed.note(failed), reason
}

type answers [3]atomic.Bool

func (a *answers) note(answer core.Answer) core.Answer {
	a[answer].Store(true)
	return answer
}

// The core asks about each cause of an error, and about each statement.
func (a *answers) strongest() string {
	switch {
	case a[core.Yes].Load():
		return "yes"
	case a[core.Unknown].Load():
		return "unknown"
	case a[core.No].Load():
		return "no"
	}
	return "unasked"
}

type probe struct {
	*testing.T
	library, situation string
	host               *spy
	journal            *oncegate.Journal
	transact           transactor
}

var probes = map[string]func(probe) (answer, outcome string){
	"owns":      probe.owns,
	"wrote":     probe.wrote,
	"timed_out": probe.timedOut,
	"failed":    probe.failed,
}

func TestHostProbes(t *testing.T) {
	if os.Getenv("HOST_PROBES") == "" {
		t.Skip("the probes replace the host, so test_hosts.py gives them a process of their own")
	}
	var rows []struct{ Question, Library, Situation, Database string }
	must(0, json.Unmarshal([]byte(os.Getenv("HOST_PROBES")), &rows))

	var found [][]any
	for _, row := range rows {
		t.Run(row.Question+"-"+row.Library+"-"+row.Situation, func(t *testing.T) {
			var log strings.Builder
			slog.SetDefault(slog.New(slog.NewTextHandler(&log, nil)))
			p := probe{T: t, library: row.Library, situation: row.Situation, host: &spy{}}
			core.Install(p.host)

			databaseURL = must(url.Parse(row.Database))
			dialect = dialects[databaseURL.Scheme]
			adapter, _, _ := strings.Cut(row.Library, "-")
			p.journal, p.transact = openAdapter(adapter, 2)
			defer p.journal.DB.Close()
			must(0, p.journal.CreateTables(background))

			answer, outcome := probes[row.Question](p)
			hasWarned := strings.Contains(log.String(), "this version of")
			found = append(found, []any{answer, outcome, hasWarned})
		})
	}
	must(0, os.WriteFile("answers.json", must(json.Marshal(found)), 0o600))
}

// serve sends a request to a handler that has this effect, and returns the marker.
func (p probe) serve(end string, effect func(context.Context)) string {
	wrap := p.journal.Handler
	build := map[string]application{
		"net/http": application(plainApplication).inside(wrap),
		"gin":      ginApplication().inside(wrap),
		"oncegin":  ginApplication(oncegin.Begin(p.journal)).inside(wrap),
		"echo":     echoApplication(echo.WrapMiddleware(wrap)),
		"onceecho": echoApplication(onceecho.Begin(p.journal)).inside(wrap),
	}[p.library]

	if p.situation == "hidden-engine" {
		hide := func(next http.Handler) http.Handler { return http.HandlerFunc(next.ServeHTTP) }
		build = ginApplication().inside(hide).inside(wrap)
	}

	post := serveTest(p.T, build(func(ctx context.Context) {
		if !strings.HasPrefix(p.library, "once") {
			must(p.journal.Begin(ctx)) // Our own adapters have done so already.
		}
		effect(ctx)
	}))
	return post("/"+end, "Idempotency-Journal", headerFor(p.Name())).marker
}

func plainApplication(effect func(context.Context)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		defer func() {
			if recover() != nil {
				w.WriteHeader(http.StatusBadRequest)
			}
		}()
		effect(r.Context())
		if r.URL.Path == "/panicked" {
			panic("planned")
		}
	})
}

// The core asks only about a context without an attempt, so this probe asks the host itself.
func (p probe) owns() (answer, outcome string) {
	var owns answers
	var refusal error
	charge := func(ctx context.Context) {
		owns.note(p.host.Owns(ctx))
		_, refusal = oncegate.Call(ctx, oncegate.CurrentAttempt(ctx), "charge", echoKey)
	}

	p.serve("created", func(ctx context.Context) {
		attempt := oncegate.CurrentAttempt(ctx)
		switch p.situation {
		case "handler":
			charge(ctx)
		case "goroutine":
			var group sync.WaitGroup
			group.Go(func() { charge(background) })
			group.Wait()
		case "lost-context":
			must(oncegate.CallOnce(ctx, attempt, "outer", func(context.Context) (int, error) {
				charge(background)
				return 0, nil
			}))
		}
	})

	if errors.Is(refusal, oncegate.ErrJournal) {
		return owns.strongest(), "refused"
	}
	if len(must(p.journal.Inspect(background, p.Name())).Steps) == 0 {
		return owns.strongest(), "unrecorded"
	}
	return owns.strongest(), "recorded"
}

// A call sends a statement, its transaction rolls back, and the step runs again.
func (p probe) wrote() (answer, outcome string) {
	insert := payment{p.Name(), ""}.statement()
	statement := insert
	if p.situation == "read" {
		statement = "SELECT DISTINCT id FROM payments"
	}

	rollback := errors.New("rollback")
	checkout := func(ctx context.Context, exec func(string) error) (any, error) {
		must(0, exec(insert)) // This write is the transaction's own.
		if p.situation == "uncounted" {
			must(0, exec("SET LOCAL track_counts = off"))
		}
		send := func(ctx context.Context, text, _ string) (int, error) {
			if counted := must(core.WatchCounters(ctx)); counted != nil {
				defer func() { p.host.wrote.note(must(counted())) }()
			}
			return 0, exec(text)
		}
		_, err := oncegate.CallWith(ctx, "charge", send, statement)
		return nil, cmp.Or(err, rollback)
	}
	run := func() (marker string, err error) {
		attempt := must(begin(p.T, p.journal)).WithCalls()
		_, err = p.transact(background, attempt, step{Name: "checkout", Calls: []step{}}, checkout)
		return attempt.Finish(http.StatusInternalServerError), err
	}

	_, err := run()
	expect(p.T, errors.Is(err, rollback), true)
	marker, err := run()
	if marker == `blocked; step="charge/writes"` {
		return p.host.wrote.strongest(), "blocked"
	}
	expect(p.T, errors.Is(err, rollback), true)
	return p.host.wrote.strongest(), "replayed"
}

// The provider's port accepts a connection and stays silent, or closes it.
func (p probe) timedOut() (answer, outcome string) {
	provider := must(net.Listen("tcp", "127.0.0.1:0"))
	defer provider.Close()
	// A client's own Timeout gives context.DeadlineExceeded, which the core knows without a host.
	dial := func(_ context.Context, network, address string) (net.Conn, error) {
		connection := must(net.Dial(network, address))
		if p.situation == "reset" {
			return connection, must(provider.Accept()).Close()
		}
		return connection, connection.SetReadDeadline(time.Now().Add(50 * time.Millisecond))
	}
	client := &http.Client{Transport: &http.Transport{DialContext: dial}}

	attempt := must(begin(p.T, p.journal)).FinalOn(oncegate.ErrorAs[error](nil))
	_, err := oncegate.CallOnce(background, attempt, "charge", func(context.Context) (any, error) {
		return p.send(client, "http://"+provider.Addr().String())
	})
	expect(p.T, err != nil, true)

	outcomes := map[string]string{"complete": "final", "incomplete": "open"}
	return p.host.timedOut.strongest(), outcomes[attempt.Finish(http.StatusPaymentRequired)]
}

// A provider's library has a type like this.
type holdTimedOut struct{}

func (holdTimedOut) Error() string { return "the hold has expired" }

func (p probe) send(client *http.Client, address string) (any, error) {
	switch p.library {
	case "net/http":
		return client.Post(address, "text/plain", nil)
	case "stripe":
		backends := stripe.NewBackendsWithConfig(&stripe.BackendConfig{
			URL: &address, HTTPClient: client, MaxNetworkRetries: stripe.Int64(0),
		})
		refunds := stripe.NewClient("sk_test_local", stripe.WithBackends(backends)).V1Refunds
		return refunds.Create(background, &stripe.RefundCreateParams{})
	}
	return nil, holdTimedOut{}
}

func (p probe) failed() (answer, outcome string) {
	ends := map[string]string{"response": "created", "error": "failed", "panic": "panicked"}
	marker := p.serve(cmp.Or(ends[p.situation], "silent"), func(ctx context.Context) {
		must(oncegate.Call(ctx, oncegate.CurrentAttempt(ctx), "charge", echoKey))
	})
	return p.host.failed.strongest(), marker
}
