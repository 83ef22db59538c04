package main

// Programs that use neither oncegin nor onceecho.

import (
	"context"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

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

// usualGinAdapter neither passes the writer on nor aborts the chain.
func usualGinAdapter(wrap func(http.Handler) http.Handler) gin.HandlerFunc {
	return func(c *gin.Context) {
		wrap(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
			c.Request = r
			c.Next()
		})).ServeHTTP(c.Writer, c.Request)
	}
}

type ginContextKey struct{}

// prebuiltGinAdapter is like usualGinAdapter, but builds its handler before any request.
func prebuiltGinAdapter(wrap func(http.Handler) http.Handler) gin.HandlerFunc {
	handler := wrap(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		c := r.Context().Value(ginContextKey{}).(*gin.Context)
		c.Request = r
		c.Next()
	}))
	return func(c *gin.Context) {
		ctx := context.WithValue(c.Request.Context(), ginContextKey{}, c)
		handler.ServeHTTP(c.Writer, c.Request.WithContext(ctx))
	}
}

// bodyWriter passes on only the body, as some published adapters for gin do.
type bodyWriter struct {
	gin.ResponseWriter
	target http.ResponseWriter
}

func (w bodyWriter) Write(data []byte) (int, error) { return w.target.Write(data) }

func passingOnlyBodies(wrap func(http.Handler) http.Handler) gin.HandlerFunc {
	return prebuiltGinAdapter(func(next http.Handler) http.Handler {
		return wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			c := r.Context().Value(ginContextKey{}).(*gin.Context)
			c.Writer = bodyWriter{c.Writer, w}
			next.ServeHTTP(w, r)
		}))
	})
}

// cors hides the handler's type, like any middleware of net/http.
func cors(next http.Handler) http.Handler { return http.HandlerFunc(next.ServeHTTP) }

func TestFrameworksWithoutAnAdapterStoreNoUnprovenSuccess(t *testing.T) {
	protect := newMiddleware(t).Handler
	unknown := [2]int{502, 409}
	inEcho := map[string][2]int{
		"created": {201, 201}, "empty": {204, 204},
		"silent": unknown, "declined": unknown, "failed": unknown, "panicked": unknown,
	}
	for name, test := range map[string]struct {
		build    application
		statuses map[string][2]int
	}{
		"hidden": {ginApplication(mapErrors).inside(cors).inside(protect), map[string][2]int{
			"created": {201, 201}, "empty": {204, 204}, "declined": {402, 402},
			"silent": unknown, "failed": unknown, "panicked": unknown,
		}},
		"prebuilt": {ginApplication(mapErrors, prebuiltGinAdapter(protect)), map[string][2]int{
			"created": {201, 409}, "empty": unknown, "declined": unknown, "panicked": unknown,
		}},
		"bodies": {ginApplication(passingOnlyBodies(protect), mapErrors), map[string][2]int{
			"declined": unknown,
		}},
		"echo":     {echoApplication(echo.WrapMiddleware(protect)), inEcho},
		"echo-own": {echoApplication(renamedEchoAdapter(protect)), inEcho},
	} {
		for end, want := range test.statuses {
			t.Run(name+"-"+end, func(t *testing.T) {
				var effects atomic.Int64
				post := serveTest(t, test.build(func(context.Context) { effects.Add(1) }))
				first := post("/"+end, "Idempotency-Key", t.Name())
				retry := post("/"+end, "Idempotency-Key", t.Name())
				expect(t, [2]int{first.status, retry.status}, want)
				expect(t, effects.Load(), int64(1))
			})
		}
	}
}

func TestFrameworksRefuseTheUsualGinAdapterBeforeTheHandler(t *testing.T) {
	var effects atomic.Int64
	count := func(context.Context) { effects.Add(1) }
	post := serveTest(t, ginApplication(usualGinAdapter(newMiddleware(t).Handler))(count))
	expect(t, post("/created", "Idempotency-Key", t.Name()).status, 500)

	post = serveTest(t, ginApplication(usualGinAdapter(new(oncegate.Journal).Handler))(count))
	expect(t, post("/created", "Idempotency-Journal", headerFor(t.Name())).status, 500)
	expect(t, effects.Load(), int64(0))
	expect(t, post("/created").status, 201)
}

func TestFrameworksWithoutAnAdapterFinishNoUnprovenJournal(t *testing.T) {
	needsCluster(t)
	j := newJournal(t, 1)
	for name, build := range map[string]application{
		"gin-engine": ginApplication(mapErrors).inside(j.Handler),
		"gin-hidden": ginApplication(mapErrors).inside(cors).inside(j.Handler),
		"echo-gzip":  echoApplication(echomiddleware.Gzip(), echo.WrapMiddleware(j.Handler)),
		"echo-own":   echoApplication(renamedEchoAdapter(j.Handler)),
	} {
		t.Run(name, func(t *testing.T) {
			post := serveTest(t, build(chargeIn(j)))
			isFinished := func(end string) bool {
				got := post("/"+end, "Idempotency-Journal", headerFor(t.Name()+end))
				isComplete := got.marker == "complete"
				expect(t, must(j.Inspect(background, t.Name()+end)).State == "finished", isComplete)
				return isComplete
			}
			expect(t, isFinished("created"), true)
			expect(t, isFinished("silent"), name == "gin-engine")
			expect(t, isFinished("failed") || isFinished("panicked"), false)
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
	router := newGin()
	router.POST("/transfers", gin.WrapF(pay))
	inEcho := newEcho()
	inEcho.POST("/transfers", echo.WrapHandler(both(http.HandlerFunc(pay))))
	for name, handler := range map[string]http.Handler{"gin": both(router), "echo": inEcho} {
		post := serveTest(t, handler)
		for range 3 {
			expect(t, post("/transfers", "Idempotency-Key", t.Name()+name).status, 200)
		}
		expect(t, effects.Swap(0), int64(1))
	}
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
	unpinned := header + "; required; entry=known"
	expect(t, post(prefix+"/listed", "Idempotency-Journal", unpinned).status, 503)
	expect(t, charged.Load(), int64(0))
	for range 2 {
		expect(t, post("/listed", "Idempotency-Journal", header), reply{200, "complete", ""})
	}
	expect(t, charged.Load(), int64(10))
}
