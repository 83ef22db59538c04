package main

// net/http, gin and echo on real servers. ../test_go_frameworks.py provides the cluster.

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/gin-gonic/gin"
	"github.com/labstack/echo/v5"
	echomiddleware "github.com/labstack/echo/v5/middleware"

	"oncegate"
	"oncegate/onceecho"
	"oncegate/oncegin"
)

const prefix = "/.oncegate/journal/v1/required/attempt/of"

type reply struct {
	status       int
	marker, body string
}

// serveTest starts a server. The returned function posts to it, with names and values of headers.
func serveTest(t *testing.T, handler http.Handler) func(path string, headers ...string) reply {
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	return func(path string, headers ...string) reply {
		request := must(http.NewRequest(http.MethodPost, server.URL+path, nil))
		request.Close = true
		for pair := range slices.Chunk(headers, 2) {
			request.Header.Set(pair[0], pair[1])
		}
		response := must(server.Client().Do(request))
		for strings.Contains(response.Header.Get("Idempotency-Problem"), "in-progress") {
			response.Body.Close()
			time.Sleep(100 * time.Millisecond)
			response = must(server.Client().Do(request))
		}
		defer response.Body.Close()
		marker, _, _ := strings.Cut(response.Header.Get("Idempotency-Journal"), "; database=")
		return reply{response.StatusCode, marker, string(must(io.ReadAll(response.Body)))}
	}
}

func needsCluster(t *testing.T) {
	if os.Getenv("ONCEGATE_URL") == "" {
		t.Skip("the frameworks are tested once, with a cluster")
	}
}

// pinTo returns the parameters that require the journal's database.
func pinTo(t *testing.T, j *oncegate.Journal) string {
	refused, _ := begin(t, j, "; required")
	return "; required" + strings.TrimPrefix(refused.Finish(500), "wrong-database")
}

func init() { gin.SetMode(gin.ReleaseMode) }

func newGin(middleware ...gin.HandlerFunc) *gin.Engine {
	router := gin.New()
	router.Use(gin.RecoveryWithWriter(nil)).Use(middleware...)
	return router
}

func newEcho(middleware ...echo.MiddlewareFunc) *echo.Echo {
	router := echo.New()
	router.Use(echomiddleware.Recover())
	router.Use(middleware...)
	return router
}

func isDenied(r *http.Request) bool {
	return strings.HasPrefix(r.RequestURI, "/payments") && r.Header.Get("Authorization") == ""
}

// Each router authenticates by path, and has /payments and /{tenant}/payments.
var routers = map[string]func(pay http.HandlerFunc) http.Handler{
	"http": func(pay http.HandlerFunc) http.Handler {
		mux := http.NewServeMux()
		mux.Handle("POST /payments", pay)
		mux.Handle("POST /{tenant}/payments", pay)
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if isDenied(r) {
				w.WriteHeader(http.StatusUnauthorized)
				return
			}
			mux.ServeHTTP(w, r)
		})
	},
	"gin": func(pay http.HandlerFunc) http.Handler {
		router := newGin(func(c *gin.Context) {
			if isDenied(c.Request) {
				c.AbortWithStatus(http.StatusUnauthorized)
			}
		})
		router.POST("/payments", gin.WrapF(pay))
		router.POST("/:tenant/payments", gin.WrapF(pay))
		return router
	},
	"echo": func(pay http.HandlerFunc) http.Handler {
		router := newEcho(func(next echo.HandlerFunc) echo.HandlerFunc {
			return func(c *echo.Context) error {
				if isDenied(c.Request()) {
					return echo.ErrUnauthorized
				}
				return next(c)
			}
		})
		router.POST("/payments", echo.WrapHandler(pay))
		router.POST("/:tenant/payments", echo.WrapHandler(pay))
		return router
	},
}

func TestFrameworksAuthenticateAPrefixedRequest(t *testing.T) {
	needsCluster(t)
	j := newJournal(t, 1)
	withoutEntry := headerFor(t.Name()) + pinTo(t, j)
	header := withoutEntry + "; entry=known"
	for _, build := range routers {
		routed := j.Routes(build(func(w http.ResponseWriter, r *http.Request) {
			must(j.Begin(r.Context()))
			fmt.Fprint(w, r.RequestURI, " ", r.URL)
		}), "POST /payments")
		post := serveTest(t, routed)

		denied := post(prefix+"/payments", "Idempotency-Journal", header)
		expect(t, fmt.Sprint(denied.status, denied.marker), "401not-begun")
		allowed := post(prefix+"/payments?a", "Idempotency-Journal", header, "Authorization", "x")
		expect(t, allowed, reply{200, "complete", "/payments?a /payments?a"})

		older := post(prefix+"/payments", "Idempotency-Journal", withoutEntry, "Authorization", "x")
		expect(t, older.marker, `refused; reason="header"`)
	}
}

func TestFrameworksWithoutRoutesRunNoPrefixedRequest(t *testing.T) {
	needsCluster(t)
	header := headerFor(t.Name()) + "; required"
	for name, build := range routers {
		old := build(func(http.ResponseWriter, *http.Request) { t.Error(name, "ran the handler") })
		for _, handler := range []http.Handler{old, new(oncegate.Journal).Handler(old)} {
			got := serveTest(t, handler)(prefix+"/payments", "Idempotency-Journal", header)
			expect(t, fmt.Sprint(got.status, got.marker), "404")
		}
	}
}

var errNoFunds = errors.New("no funds")

// mapErrors is gin's usual way to turn an error into a response.
func mapErrors(c *gin.Context) {
	c.Next()
	if last := c.Errors.Last(); last != nil && errors.Is(last, errNoFunds) {
		c.JSON(http.StatusPaymentRequired, gin.H{"error": last.Error()})
	}
}

// An application has an effect, and then ends as its path says.
type application func(effect func(context.Context)) http.Handler

func (a application) inside(wrap func(http.Handler) http.Handler) application {
	return func(effect func(context.Context)) http.Handler { return wrap(a(effect)) }
}

func ginApplication(middleware ...gin.HandlerFunc) application {
	return func(effect func(context.Context)) http.Handler {
		router := newGin(middleware...)
		router.POST("/:end", func(c *gin.Context) {
			switch effect(c); c.Param("end") {
			case "created":
				c.JSON(http.StatusCreated, gin.H{"id": 7})
			case "empty":
				c.Status(http.StatusNoContent)
			case "silent":
			case "truncated":
				c.String(http.StatusOK, "half")
				panic(http.ErrAbortHandler)
			case "declined":
				_ = c.Error(errNoFunds)
			case "failed":
				_ = c.Error(io.ErrUnexpectedEOF)
			default:
				panic(&net.OpError{Err: os.NewSyscallError("read", syscall.ECONNRESET)})
			}
		})
		return router
	}
}

func echoApplication(middleware ...echo.MiddlewareFunc) application {
	return func(effect func(context.Context)) http.Handler {
		router := newEcho(middleware...)
		router.POST("/:end", func(c *echo.Context) error {
			switch effect(c.Request().Context()); c.Param("end") {
			case "created":
				return c.JSON(http.StatusCreated, object{"id": 7})
			case "empty":
				return c.NoContent(http.StatusNoContent)
			case "silent":
				return nil
			case "declined":
				return echo.NewHTTPError(http.StatusPaymentRequired, "no funds")
			case "failed":
				return io.ErrUnexpectedEOF
			}
			panic(echo.ErrBadRequest)
		})
		return router
	}
}

func newMiddleware(t *testing.T) oncegate.Middleware {
	needsCluster(t)
	config := oncegate.Config{Endpoints: []string{os.Getenv("ONCEGATE_URL")}, APIKey: "dev"}
	return oncegate.Middleware{
		Client: must(oncegate.New(config)),
		Caller: func(*http.Request) string { return fmt.Sprint(t.Name(), since) },
	}
}

func TestFrameworksRunAKeyOnceAndStoreOnlyKnownOutcomes(t *testing.T) {
	protect := newMiddleware(t)
	recovery := gin.RecoveryWithWriter(nil)
	mountings := map[string]application{
		"gin":           ginApplication(oncegin.Protect(protect), mapErrors),
		"gin-recovery":  ginApplication(oncegin.Protect(protect), mapErrors, recovery),
		"gin-engine":    ginApplication(mapErrors).inside(protect.Handler),
		"echo":          echoApplication(onceecho.Protect(protect)),
		"echo-recovery": echoApplication(onceecho.Protect(protect), echomiddleware.Recover()),
	}
	statuses := map[string][2]int{
		"created": {201, 201}, "empty": {204, 204}, "declined": {402, 402},
		"failed": {502, 409}, "panicked": {502, 409}, "truncated": {502, 409}, "silent": {200, 200},
	}
	for name, build := range mountings {
		for end, want := range statuses {
			t.Run(name+"-"+end, func(t *testing.T) {
				var effects atomic.Int64
				post := serveTest(t, build(func(context.Context) { effects.Add(1) }))
				first := post("/"+end, "Idempotency-Key", t.Name())
				retry := post("/"+end, "Idempotency-Key", t.Name())
				expect(t, [2]int{first.status, retry.status}, want)
				expect(t, first.body == retry.body, want[0] == want[1])
				expect(t, effects.Load(), int64(1))
			})
		}
	}
}

func TestFrameworksStoreNoSuccessOfAGinHandlerThatThenFails(t *testing.T) {
	protect := newMiddleware(t)
	type loggingWriter struct{ gin.ResponseWriter }
	logBody := func(c *gin.Context) {
		c.Writer = &loggingWriter{c.Writer}
		c.Next()
		_ = c.Writer.(*loggingWriter)
	}
	build := func(middleware ...gin.HandlerFunc) http.Handler {
		router := newGin(append(middleware, gin.RecoveryWithWriter(nil))...)
		router.POST("/:end", func(c *gin.Context) {
			switch c.String(http.StatusOK, "paid"); c.Param("end") {
			case "panicked":
				panic("a bug")
			case "uncommitted":
				c.AbortWithStatus(http.StatusInternalServerError)
			case "logged":
				_ = c.Error(errors.New("the cache is down"))
				c.Abort()
			}
		})
		return router
	}
	for name, handler := range map[string]http.Handler{
		"oncegin":        build(oncegin.Protect(protect)),
		"engine":         protect.Handler(build()),
		"engine-logging": protect.Handler(build(logBody)),
	} {
		post := serveTest(t, handler)
		for end, want := range map[string]int{"panicked": 502, "uncommitted": 502, "logged": 200} {
			t.Run(name+"-"+end, func(t *testing.T) {
				expect(t, post("/"+end, "Idempotency-Key", t.Name()).status, want)
			})
		}
	}
}

func TestFrameworksStoreNoSuccessToWhichARecoveryAppends(t *testing.T) {
	router := newGin(gin.CustomRecoveryWithWriter(nil, func(c *gin.Context, _ any) {
		c.String(http.StatusInternalServerError, "sorry")
	}))
	router.POST("/pay", func(c *gin.Context) {
		c.String(http.StatusOK, "paid")
		panic("a bug")
	})
	hidden := newMiddleware(t).Handler(http.HandlerFunc(router.ServeHTTP))
	expect(t, serveTest(t, hidden)("/pay", "Idempotency-Key", t.Name()).status, 502)
}

func TestFrameworksStoreNoSuccessOfAnEchoHandlerThatThenFails(t *testing.T) {
	router := newEcho(onceecho.Protect(newMiddleware(t)))
	router.POST("/pay", func(c *echo.Context) error {
		return errors.Join(c.String(http.StatusOK, "paid"), errors.New("the commit has failed"))
	})
	expect(t, serveTest(t, router)("/pay", "Idempotency-Key", t.Name()).status, 502)
}

func TestFrameworksReplayANetHTTPHandlerInsideGin(t *testing.T) {
	protect := newMiddleware(t)
	for _, body := range []string{"", "paid"} {
		handler := protect.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if body != "" || r.URL.Path == "/called" {
				fmt.Fprint(w, body)
			}
		}))
		router := gin.New() // Without gin.Recovery, a replay must still arrive whole.
		router.POST("/wrapped", gin.WrapH(handler))
		router.POST("/called", func(c *gin.Context) { handler.ServeHTTP(c.Writer, c.Request) })
		post := serveTest(t, router)
		for _, path := range []string{"/wrapped", "/wrapped", "/called", "/called"} {
			expect(t, post(path, "Idempotency-Key", t.Name()+path[1:]+body), reply{200, "", body})
		}
	}
}

func TestFrameworksFinishAJournalOnlyWithAKnownOutcome(t *testing.T) {
	needsCluster(t)
	j := newJournal(t, 1)
	pin := pinTo(t, j) + "; entry=known"
	mountings := map[string]application{
		"gin":           ginApplication(mapErrors, oncegin.Begin(j)),
		"gin-recovery":  ginApplication(oncegin.Begin(j), mapErrors, gin.RecoveryWithWriter(nil)),
		"gin-plain":     ginApplication(mapErrors),
		"echo":          echoApplication(onceecho.Begin(j)),
		"echo-recovery": echoApplication(onceecho.Begin(j), echomiddleware.Recover()),
	}
	markers := map[string]string{
		"created": "complete", "empty": "complete", "declined": "complete; effects",
		"failed": "incomplete", "panicked": "incomplete", "silent": "complete",
	}
	for name, build := range mountings {
		for end, want := range markers {
			t.Run(name+"-"+end, func(t *testing.T) {
				var effects atomic.Int64
				count := func(context.Context) (int64, error) { return effects.Add(1), nil }
				post := serveTest(t, j.Routes(build(func(ctx context.Context) {
					must(oncegate.CallOnce(ctx, oncegate.CurrentAttempt(ctx), "charge", count))
				}), "POST /{end}"))
				for range 2 {
					got := post(prefix+"/"+end, "Idempotency-Journal", headerFor(t.Name())+pin)
					expect(t, got.marker, want)
				}
				expect(t, effects.Load(), int64(1))
			})
		}
	}
}

func TestFrameworksCannotHideAPanicFromARequiredJournal(t *testing.T) {
	needsCluster(t)
	j := newJournal(t, 1)
	unadapted := ginApplication()(func(c context.Context) {
		must(j.Begin(c.(*gin.Context).Request.Context()))
	})
	post := serveTest(t, j.Routes(unadapted, "POST /panicked"))
	header := headerFor(t.Name()) + pinTo(t, j) + "; entry=ordinary"
	got := post("/panicked", "Idempotency-Journal", header)
	expect(t, got.marker, "incomplete")
}
