package oncegate

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"oncegate/internal/core"
	"oncegate/internal/legacy"
)

// echoResponse stands in for echo.Response.
type echoResponse struct{ http.ResponseWriter }

func (echoResponse) Before(func()) {}

// silentExecution stands in for the writer of a protected handler that writes nothing.
type silentExecution struct {
	legacy.Execution
	http.ResponseWriter
	state core.HandlerState
	waits bool
}

func (e *silentExecution) HasResponded() bool          { return false }
func (e *silentExecution) Handler() *core.HandlerState { return &e.state }
func (e *silentExecution) Defer(*legacy.LateResponse)  { e.waits = true }
func (e *silentExecution) Unwrap() http.ResponseWriter { return e.ResponseWriter }

// earlyEcho has echo's adapters, but its WrapMiddleware builds the handler before any request.
type earlyEcho struct{}

func (earlyEcho) WrapMiddleware(build func() http.Handler) func() http.Handler {
	return func() http.Handler { return build() }
}

func (earlyEcho) WrapHandler(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { next.ServeHTTP(w, r) })
}

type observingHandler struct{ http.Handler }

func (observingHandler) ObservesEchoChain() {}

func TestSilenceBehindAnEchoAdapterThatIsBuiltEarly(t *testing.T) {
	var echo earlyEcho
	silent := http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})
	plain := httptest.NewRecorder()
	ofEcho := echoResponse{plain}

	for _, test := range []struct {
		name                   string
		writer                 http.ResponseWriter
		next                   http.Handler
		isNamed, isLast, waits bool
		warning                string
	}{
		{name: "outside echo", writer: plain, next: silent, isNamed: true},
		{name: "WrapHandler", writer: ofEcho, next: silent, isNamed: true, isLast: true},
		{name: "onceecho", writer: ofEcho, next: observingHandler{silent}},
		{name: "own adapter", writer: ofEcho, next: silent, warning: "counts as a success"},
		{
			name: "WrapMiddleware", writer: ofEcho, next: silent, isNamed: true,
			waits: true, warning: "does not show",
		},
	} {
		t.Run(test.name, func(t *testing.T) {
			var log strings.Builder
			running := &silentExecution{ResponseWriter: test.writer}
			serve := func(_ http.ResponseWriter, r *http.Request, next http.Handler) {
				next.ServeHTTP(running, r)
			}
			build := func() http.Handler {
				return mount(slog.New(slog.NewTextHandler(&log, nil)), serve, test.next)
			}
			if test.isNamed {
				build = echo.WrapMiddleware(build)
			}
			handler := build()
			if test.isLast {
				handler = echo.WrapHandler(handler)
			}

			handler.ServeHTTP(test.writer, httptest.NewRequest(http.MethodPost, "/", nil))

			if running.waits != test.waits {
				t.Errorf("waits for echo: got %t, want %t", running.waits, test.waits)
			}
			got := log.String()
			if !strings.Contains(got, test.warning) || test.warning == "" && got != "" {
				t.Errorf("got the log %q, want %q", got, test.warning)
			}
		})
	}
}
