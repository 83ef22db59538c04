// The application of README.md for Go's net/http. With HTTP2 set, it speaks only HTTP/2.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"syscall"
	"time"
)

const failure = "the handler has failed"

func record(line string) {
	ledger, err := os.OpenFile("ledger", os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		log.Fatal(err)
	}
	defer ledger.Close()
	fmt.Fprintln(ledger, line)
}

func handle(w http.ResponseWriter, r *http.Request) {
	effect := r.Header.Get("X-Effect")
	number := func(name string) int {
		value, _ := strconv.Atoi(r.Header.Get(name))
		return value
	}
	send := func(text string) {
		io.WriteString(w, text)
		w.(http.Flusher).Flush()
	}
	switch r.URL.Path {
	case "/file.txt":
		w.Header().Set("ETag", `"1"`)
		http.ServeFile(w, r, "file.txt")
		return
	case "/health":
		if _, err := os.Stat("draining"); err == nil {
			record("draining")
			w.WriteHeader(503)
		}
		return
	case "/refuse":
		record(effect)
		w.WriteHeader(401)
		io.WriteString(w, "refused")
		return
	}
	body, err := io.ReadAll(r.Body)
	if err != nil {
		w.WriteHeader(400)
		return
	}
	record(effect)
	switch r.URL.Path {
	case "/orders":
		time.Sleep(time.Duration(number("X-Sleep")) * time.Millisecond)
		w.WriteHeader(201)
		io.WriteString(w, effect)
	case "/raise-before":
		panic(failure)
	case "/raise-during":
		send("start")
		time.Sleep(50 * time.Millisecond)
		panic(failure)
	case "/raise-after":
		w.Header().Set("Content-Length", strconv.Itoa(len(effect)))
		w.WriteHeader(201)
		send(effect)
		time.Sleep(50 * time.Millisecond)
		panic(failure)
	case "/events":
		w.Header().Set("Content-Type", "text/event-stream")
		w.Header().Set("X-Accel-Buffering", "no")
		for event := 0; event < number("X-Events") && r.Context().Err() == nil; event++ {
			send(fmt.Sprintf("data: %d\n\n", event))
			time.Sleep(50 * time.Millisecond)
		}
		record(effect + ":ended")
	case "/trailers":
		w.Header().Set("Trailer", "X-Checksum")
		send("hello")
		w.Header().Set("X-Checksum", "5")
	case "/respond":
		for line := range strings.SplitSeq(r.Header.Get("X-Headers"), "|") {
			name, value, _ := strings.Cut(line, ": ")
			w.Header().Add(name, value)
		}
		w.WriteHeader(number("X-Status"))
		w.Write(body)
	default:
		fmt.Fprintf(w, "%s %s\nHost: %s\n", r.Method, r.RequestURI, r.Host)
		for name, values := range r.Header {
			for _, value := range values {
				fmt.Fprintf(w, "%s: %s\n", name, value)
			}
		}
		fmt.Fprintf(w, "\n%s", body)
	}
}

func main() {
	server := http.Server{Addr: "127.0.0.1:" + os.Getenv("PORT"), Handler: http.HandlerFunc(handle)}
	if os.Getenv("HTTP2") != "" {
		server.Protocols = new(http.Protocols)
		server.Protocols.SetUnencryptedHTTP2(true)
	}
	stopped, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	go func() {
		if err := server.ListenAndServe(); err != http.ErrServerClosed {
			log.Fatal(err)
		}
	}()
	<-stopped.Done()
	server.Shutdown(context.Background())
}
