package main

// Handlers that write nothing, in programs that use neither oncegin nor onceecho.

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"github.com/gin-gonic/gin"
	"github.com/labstack/echo/v5"
	echomiddleware "github.com/labstack/echo/v5/middleware"
	"golang.org/x/sync/errgroup"

	"oncegate"
)

func chargeIn(j *oncegate.Journal) func(context.Context) {
	return func(ctx context.Context) {
		must(oncegate.Call(ctx, must(j.Begin(ctx)), "charge", echoKey))
	}
}

func TestFrameworksGenericAdaptersMarkOnlyKnownOutcomes(t *testing.T) {
	needsCluster(t)
	j := newJournal(t, 1)
	recovery := gin.RecoveryWithWriter(nil)
	for name, build := range map[string]application{
		"gin":        ginApplication(usualGinAdapter(j.Handler), mapErrors, recovery),
		"gin-late":   ginApplication(mapErrors, usualGinAdapter(j.Handler)),
		"gin-engine": ginApplication(mapErrors).inside(j.Handler),
		"echo-gzip":  echoApplication(echomiddleware.Gzip(), echo.WrapMiddleware(j.Handler)),
		"echo-own":   echoApplication(renamedEchoAdapter(j.Handler)),
		"echo":       echoApplication(echo.WrapMiddleware(j.Handler)),
	} {
		t.Run(name, func(t *testing.T) {
			post := serveTest(t, build(chargeIn(j)))
			send := func(end string) reply {
				return post("/"+end, "Idempotency-Journal", headerFor(t.Name()+end))
			}
			state := func(end string) string {
				return must(j.Inspect(background, t.Name()+end)).State
			}

			declined := send("declined")
			expect(t, fmt.Sprint(declined.status, declined.marker), "402complete")
			for _, end := range []string{"failed", "panicked"} {
				expect(t, send(end).marker, "incomplete")
				expect(t, state(end), "open")
			}
			if name == "echo" || name == "echo-gzip" || name == "echo-own" {
				expect(t, send("silent").marker, "incomplete")
				for state("silent") != "finished" {
					time.Sleep(10 * time.Millisecond)
				}
			}
			expect(t, send("silent"), reply{200, "complete", ""})
		})
	}
}

// renamedEchoAdapter does what echo.WrapMiddleware does, without that name on the stack.
func renamedEchoAdapter(wrap func(http.Handler) http.Handler) echo.MiddlewareFunc {
	return func(next echo.HandlerFunc) echo.HandlerFunc {
		return func(c *echo.Context) (err error) {
			wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				c.SetRequest(r)
				c.SetResponse(echo.NewResponse(w, c.Logger()))
				err = next(c)
			})).ServeHTTP(c.Response(), c.Request())
			return err
		}
	}
}

func TestRequiredJournalFinishesOnlyASuccessBehindAnUnknownEchoAdapter(t *testing.T) {
	needsOneDialect(t)
	j := newJournal(t, 1)
	required := pinTo(t, j) + "; entry=always"
	post := serveTest(t, echoApplication(renamedEchoAdapter(j.Handler))(chargeIn(j)))
	send := func(end string) reply {
		return post("/"+end, "Idempotency-Journal", headerFor(t.Name()+end)+required)
	}

	expect(t, send("failed").marker, "incomplete")
	expect(t, send("created").marker, "complete")
	expect(t, send("silent").marker, "incomplete")
	for must(j.Inspect(background, t.Name()+"silent")).State != "finished" {
		time.Sleep(10 * time.Millisecond)
	}
	expect(t, send("silent"), reply{200, "complete", ""})
	expect(t, must(j.Inspect(background, t.Name()+"failed")).State, "open")
}

func TestFrameworksStoreASilentSuccessThroughMiddlewareAndJournal(t *testing.T) {
	needsCluster(t)
	j := newJournal(t, 1)
	protect := newMiddleware(t).WithJournal(j, "POST /transfers")
	both := func(next http.Handler) http.Handler { return protect.Handler(j.Handler(next)) }
	var effects atomic.Int64
	count := func(context.Context) (int64, error) { return effects.Add(1), nil }
	pay := func(_ http.ResponseWriter, r *http.Request) {
		must(oncegate.CallOnce(r.Context(), must(j.Begin(r.Context())), "charge", count))
	}
	inGin := func(middleware ...gin.HandlerFunc) http.Handler {
		router := newGin(middleware...)
		router.POST("/transfers", gin.WrapF(pay))
		return router
	}
	inEcho := func(middleware ...echo.MiddlewareFunc) http.Handler {
		router := newEcho(middleware...)
		router.POST("/transfers", echo.WrapHandler(http.HandlerFunc(pay)))
		return router
	}
	for name, handler := range map[string]http.Handler{
		"gin-engine": both(inGin()),
		"gin-one":    inGin(usualGinAdapter(both)),
		"gin-two":    inGin(usualGinAdapter(protect.Handler), usualGinAdapter(j.Handler)),
		"echo-one":   inEcho(echo.WrapMiddleware(both)),
		"echo-two":   inEcho(echo.WrapMiddleware(protect.Handler), echo.WrapMiddleware(j.Handler)),
	} {
		t.Run(name, func(t *testing.T) {
			post := serveTest(t, handler)
			for range 3 {
				expect(t, post("/transfers", "Idempotency-Key", t.Name()).status, 200)
			}
			expect(t, effects.Swap(0), int64(1))
		})
	}
}

func TestFrameworksKeepTheSilentHandlersOfAHiddenGinEngine(t *testing.T) {
	protect := newMiddleware(t)
	hide := func(next http.Handler) http.Handler { return http.HandlerFunc(next.ServeHTTP) }
	for name, build := range map[string]application{
		"around": ginApplication().inside(hide).inside(protect.Handler),
		"inside": ginApplication(usualGinAdapter(protect.Handler)).inside(hide),
	} {
		post := serveTest(t, build(func(context.Context) {}))
		for end, want := range map[string]int{"silent": 200, "empty": 204} {
			for range 2 {
				expect(t, post("/"+end, "Idempotency-Key", t.Name()+name+end).status, want)
			}
		}
	}
}

func TestFrameworksStoreASilentEchoHandlerOnAnyServer(t *testing.T) {
	var runs atomic.Int64
	router := newEcho(echo.WrapMiddleware(newMiddleware(t).Handler))
	router.POST("/pay", func(*echo.Context) error {
		runs.Add(1)
		return nil
	})
	post := serveTest(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		router.ServeHTTP(struct{ http.ResponseWriter }{w}, r)
	}))
	for range 2 {
		expect(t, post("/pay", "Idempotency-Key", t.Name()).status, 200)
	}
	expect(t, runs.Load(), int64(1))
}

func TestFrameworksRunTheMiddlewareOfAWrappedGinEngineOnce(t *testing.T) {
	var runs atomic.Int64
	router := newGin(func(*gin.Context) { runs.Add(1) })
	protect := newMiddleware(t)
	protect.Handler(router) // An engine may be wrapped twice, and before it has its routes.
	handler := protect.Handler(router)
	router.POST("/:id", func(c *gin.Context) {
		c.String(http.StatusOK, "%s %s %s", c.Request.Method, c.FullPath(), c.Param("id"))
	})
	expect(t, serveTest(t, handler)("/7", "Idempotency-Key", t.Name()).body, "POST /:id 7")
	expect(t, runs.Load(), int64(1))

	direct := httptest.NewRecorder()
	handler.ServeHTTP(direct, httptest.NewRequest("ONCEGATE", "/.oncegate", nil))
	expect(t, direct.Code, http.StatusNotFound)
}

func TestFrameworksTakeNoUnseenEchoErrorForASuccess(t *testing.T) {
	protect := echo.WrapMiddleware(newMiddleware(t).Handler)
	broken := newEcho(protect)
	broken.HTTPErrorHandler = func(*echo.Context, error) { panic(http.ErrAbortHandler) }
	for name, router := range map[string]*echo.Echo{
		"broken":   broken,
		"bypassed": newEcho(echomiddleware.Gzip(), protect),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			router.POST("/pay", func(c *echo.Context) error {
				return echo.NewHTTPError(http.StatusPaymentRequired, "no funds")
			})
			server := httptest.NewServer(router)
			defer server.Close()
			request := must(http.NewRequest(http.MethodPost, server.URL+"/pay", nil))
			request.Header.Set("Idempotency-Key", t.Name())
			if response, err := server.Client().Do(request); err == nil {
				response.Body.Close()
			}
			expect(t, serveTest(t, router)("/pay", "Idempotency-Key", t.Name()).status, 409)
		})
	}
}

func TestFrameworksBeginOnlyAListedRouteOnDemand(t *testing.T) {
	needsCluster(t)
	j := newJournal(t, 1)
	var charged atomic.Int64
	charge := func(_ context.Context, cents int64, _ string) (int64, error) {
		return charged.Add(cents), nil
	}
	pay := func(w http.ResponseWriter, r *http.Request) {
		group, ctx := errgroup.WithContext(r.Context())
		for _, name := range []string{"first", "second"} {
			group.Go(func() error {
				_, err := oncegate.CallWith(ctx, name, charge, 5)
				return err
			})
		}
		if group.Wait() != nil {
			w.WriteHeader(http.StatusInternalServerError)
		}
	}
	post := serveTest(t, j.Routes(http.HandlerFunc(pay), "POST /listed"))
	header := headerFor(t.Name())

	expect(t, post("/unlisted", "Idempotency-Journal", header).status, 500)
	expect(t, post(prefix+"/listed", "Idempotency-Journal", header+"; required").status, 503)
	expect(t, charged.Load(), int64(0))
	for range 2 {
		expect(t, post("/listed", "Idempotency-Journal", header), reply{200, "complete", ""})
	}
	expect(t, charged.Load(), int64(10))
}
