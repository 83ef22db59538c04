package legacy

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

// echoWriter stands in for echo.Response.
type echoWriter struct{ http.ResponseWriter }

func (w echoWriter) Before(func())               {}
func (w echoWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func TestSilenceHasNoProofIfTheServerHidesItsFlag(t *testing.T) {
	var log strings.Builder
	hasProof := make(chan bool, 1)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		logger := slog.New(slog.NewTextHandler(&log, nil))
		hasProof <- watchSilence(logger, r.Context(), echoWriter{w}) != nil
	}))
	defer server.Close()
	defer func(name string) { returnFlag = name }(returnFlag)

	for name, want := range map[string]bool{returnFlag: true, "renamed": false} {
		returnFlag = name
		response, err := server.Client().Get(server.URL)
		if err != nil {
			t.Fatal(err)
		}
		response.Body.Close()
		if got := <-hasProof; got != want {
			t.Errorf("with the field %s: got %t, want %t", name, got, want)
		}
	}
	if !strings.Contains(log.String(), "onceecho") {
		t.Errorf("the warning is missing from %q", log.String())
	}
}

func TestOnlyTheHTTP1ServersWriterNeedsTheFlag(t *testing.T) {
	found := make(chan bool, 1)
	ask := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { found <- isOfHTTP1(w) })
	type wrapper struct {
		http.ResponseWriter
		http.Hijacker
	}
	wrapped := func(w http.ResponseWriter, r *http.Request) { ask(wrapper{ResponseWriter: w}, r) }

	for name, handler := range map[string]http.Handler{
		"HTTP/1":         ask,
		"HTTP/2":         ask,
		"TimeoutHandler": http.TimeoutHandler(ask, time.Minute, ""),
		"wrapper":        http.HandlerFunc(wrapped),
	} {
		server := httptest.NewUnstartedServer(handler)
		server.EnableHTTP2 = name == "HTTP/2"
		server.StartTLS()
		defer server.Close()

		response, err := server.Client().Get(server.URL)
		if err != nil {
			t.Fatal(err)
		}
		response.Body.Close()
		if got := <-found; got != (name == "HTTP/1") {
			t.Errorf("%s: got %t", name, got)
		}
	}
}
