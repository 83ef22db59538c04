// The application of ../../host_harness.py. Its argument names the host.
package main

import (
	"context"
	"io"
	"log"
	"net/http"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"oncegate"
)

// A host builds the server's handler from the middleware and the limit of its timeout layer.
type host func(protect oncegate.Middleware, limit time.Duration) http.Handler

var hosts = map[string]host{
	"timeout-handler-outside": func(protect oncegate.Middleware, limit time.Duration) http.Handler {
		return http.TimeoutHandler(protect.Handler(http.HandlerFunc(pay)), limit, "")
	},
	"timeout-handler-inside": func(protect oncegate.Middleware, limit time.Duration) http.Handler {
		return protect.Handler(http.TimeoutHandler(http.HandlerFunc(pay), limit, ""))
	},
}

func main() {
	endpoints := []string{os.Getenv("ONCEGATE_URL")}
	client, err := oncegate.New(oncegate.Config{Endpoints: endpoints, APIKey: "dev"})
	check(err)
	limit, err := strconv.Atoi(os.Getenv("TIMEOUT_MS"))
	check(err)
	alice := func(*http.Request) string { return "alice" }
	protect := oncegate.Middleware{Client: client, Caller: alice}
	server := &http.Server{
		Addr:    "127.0.0.1:" + os.Getenv("PORT"),
		Handler: hosts[os.Args[1]](protect, time.Duration(limit)*time.Millisecond),
	}

	terminated, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	go func() {
		if err := server.ListenAndServe(); err != http.ErrServerClosed {
			check(err)
		}
	}()
	<-terminated.Done()
	check(server.Shutdown(context.Background()))
	check(client.Close())
}

// charge is cancelled with the request only if the environment has CANCELS_CALLS.
func charge(r *http.Request) ([]byte, error) {
	ctx := r.Context()
	if os.Getenv("CANCELS_CALLS") == "" {
		ctx = context.WithoutCancel(ctx)
	}
	call, err := http.NewRequestWithContext(ctx, http.MethodPost, os.Getenv("PROVIDER_URL"), r.Body)
	if err != nil {
		return nil, err
	}
	call.ContentLength = r.ContentLength

	response, err := http.DefaultClient.Do(call)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	return io.ReadAll(response.Body)
}

// pay leaves the response to the timeout layer if its call fails, as those layers' examples do.
func pay(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodPost {
		return
	}
	if receipt, err := charge(r); err == nil {
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(http.StatusCreated)
		_, _ = w.Write(receipt)
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
