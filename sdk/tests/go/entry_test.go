package main

// Where the journal's wrapper may stand, behind a gateway that names a request's entry.

import (
	"context"
	"encoding/base64"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/gin-gonic/gin"
	"github.com/labstack/echo/v5"

	"oncegate"
)

// till counts the charges of a handler that begins its attempt on demand.
type till struct{ atomic.Int64 }

func (c *till) charge(context.Context) (int64, error) { return c.Add(1), nil }

func (c *till) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	ctx := r.Context()
	number, err := oncegate.CallOnce(ctx, oncegate.CurrentAttempt(ctx), "charge", c.charge)
	if err != nil {
		w.WriteHeader(http.StatusInternalServerError)
		return
	}
	fmt.Fprint(w, number)
}

// traced stands for instrumentation, which passes on another writer and another request.
func traced(next http.Handler) http.Handler {
	type spanKey struct{}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx := context.WithValue(r.Context(), spanKey{}, r.URL.Path)
		next.ServeHTTP(struct{ http.ResponseWriter }{w}, r.WithContext(ctx))
	})
}

func authenticated(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if isDenied(r) {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		next.ServeHTTP(w, r)
	})
}

func TestFrameworksServeAlwaysAtAnyPosition(t *testing.T) {
	needsCluster(t)
	j := newJournal(t, 1)
	pin := pinTo(t, j) + "; entry=always"
	routes := func(next http.Handler) http.Handler { return j.Routes(next, "POST /other") }
	positions := map[string]func(pay http.Handler) http.Handler{
		"inside-authentication": func(pay http.Handler) http.Handler {
			return authenticated(j.Handler(pay))
		},
		"mounted": func(pay http.Handler) http.Handler {
			return authenticated(http.StripPrefix("/pay", routes(pay)))
		},
		"nested": func(pay http.Handler) http.Handler {
			return j.Handler(traced(authenticated(routes(j.Handler(pay)))))
		},
		"gin-route": func(pay http.Handler) http.Handler {
			router := newGin()
			router.POST("/payments", gin.WrapH(routes(pay)))
			return authenticated(router)
		},
		"echo-chain": func(pay http.Handler) http.Handler {
			router := newEcho(echo.WrapMiddleware(routes))
			router.POST("/payments", echo.WrapHandler(pay))
			return authenticated(router)
		},
	}
	for name, build := range routers {
		positions[name] = func(pay http.Handler) http.Handler { return j.Handler(build(pay.ServeHTTP)) }
	}

	for name, place := range positions {
		t.Run(name, func(t *testing.T) {
			var charges till
			post := serveTest(t, traced(place(&charges)))
			header := headerFor(t.Name()) + pin
			expect(t, post("/payments", "Idempotency-Journal", header).status, 401)
			for range 2 {
				paid := post("/payments", "Idempotency-Journal", header, "Authorization", "x")
				expect(t, paid, reply{200, "complete", "1"})
			}
		})
	}
}

func TestFrameworksLetNoRefusedCallerPayUnderThePrefix(t *testing.T) {
	needsCluster(t)
	j := newJournal(t, 1)
	pin := pinTo(t, j)
	for name, build := range routers {
		t.Run(name, func(t *testing.T) {
			var charges till
			inner := j.Routes(build(charges.ServeHTTP), "POST /{tenant}/payments")
			nested := j.Routes(traced(inner), "POST /{tenant}/payments")
			post := serveTest(t, traced(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if strings.HasPrefix(r.URL.Path, "/acme/") && r.Header.Get("Authorization") == "" {
					w.WriteHeader(http.StatusForbidden)
					return
				}
				nested.ServeHTTP(w, r)
			})))
			header := headerFor(t.Name()) + pin
			first := []string{"Idempotency-Journal", header + "; entry=ordinary"}
			resend := []string{"Idempotency-Journal", header + "; entry=existing"}

			expect(t, post("/acme/payments", first...), reply{403, "", ""})
			expect(t, post(prefix+"/acme/payments", resend...), reply{503, "missing", ""})
			expect(t, charges.Load(), int64(0))

			paid := reply{200, "complete", "1"}
			expect(t, post("/acme/payments", append(first, "Authorization", "x")...), paid)
			expect(t, post(prefix+"/acme/payments", resend...), paid)
		})
	}
}

func TestFrameworksDenyNoAttemptThatBeganElsewhere(t *testing.T) {
	needsCluster(t)
	j := newJournal(t, 1)
	post := serveTest(t, j.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/by-hand":
			must(j.BeginHeader(background, r.Header.Values("Idempotency-Journal")))
		case "/proxied":
			w.Header().Set("Idempotency-Journal", "incomplete")
		}
		w.WriteHeader(http.StatusInternalServerError)
	})))

	markers := map[string]string{"/early": "not-begun", "/by-hand": "", "/proxied": "incomplete"}
	for _, parameters := range []string{pinTo(t, j) + "; entry=always", "; continued"} {
		for path, want := range markers {
			expect(t, post(path, "Idempotency-Journal", headerFor(t.Name())+parameters).marker, want)
		}
	}
}

func TestFrameworksMarkAPanicBeforeBegin(t *testing.T) {
	needsCluster(t)
	j := newJournal(t, 1)
	lookUpSession := func(http.ResponseWriter, *http.Request) { panic("the database is down") }
	router := newGin()
	router.POST("/pay", gin.WrapH(j.Handler(http.HandlerFunc(lookUpSession))))
	post := serveTest(t, router)

	markers := map[string]string{
		"": "", "; continued": "not-begun", "; required; entry=always": "not-begun",
	}
	for parameters, want := range markers {
		got := post("/pay", "Idempotency-Journal", headerFor(t.Name())+parameters)
		expect(t, got, reply{500, want, ""})
	}
}

func TestNoWorkBeginsAfterTheMarker(t *testing.T) {
	needsOneDialect(t)
	j := newJournal(t, 3)
	attempt := must(begin(t, j, "; report"))
	blocker := must(j.DB.Begin())
	defer blocker.Rollback()
	must(blocker.Exec("SELECT FROM oncegate_journals WHERE journal_key = $1 FOR UPDATE", t.Name()))

	var charges till
	failure := make(chan error)
	go func() {
		_, err := oncegate.CallOnce(background, attempt, "charge", charges.charge)
		failure <- err
	}()
	const waiting = "SELECT count(*) FROM pg_locks WHERE pg_backend_pid() = ANY(pg_blocking_pids(pid))"
	for waiters := 0; waiters == 0; {
		must(0, blocker.QueryRow(waiting).Scan(&waiters))
	}

	// Only the first of these waits for the step.
	markers := make(chan string, 2)
	for range 2 {
		go func() { markers <- attempt.Finish(http.StatusInternalServerError) }()
	}
	report := must(base64.RawURLEncoding.DecodeString(strings.Split(<-markers, `"`)[1]))
	expect(t, strings.Contains(string(report), `"state":"pending"`), true)

	must(0, blocker.Commit())
	expect(t, <-failure != nil, true)
	expect(t, charges.Load(), int64(0))
	expect(t, len(must(j.Inspect(background, t.Name())).Steps), 0)
}
