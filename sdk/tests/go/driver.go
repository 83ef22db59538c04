// Connects the Go client to the shared tests. ../README.md describes the protocol.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"time"

	"oncegate"
)

type object = map[string]any

type command struct {
	Operation    string
	Key, Payload any
	Items        [][2]any
	Detailed     bool
	Closed       bool
	RootPath     string `json:"root_path"`
}

var (
	client          *oncegate.Client
	input           = json.NewDecoder(os.Stdin)
	reading, output sync.Mutex
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func read[T any]() (value T) {
	reading.Lock()
	defer reading.Unlock()
	if input.Decode(&value) != nil {
		os.Exit(0)
	}
	return value
}

func convert[T any](from any) (to T) {
	decoder := json.NewDecoder(strings.NewReader(string(must(json.Marshal(from)))))
	decoder.UseNumber()
	return *must(&to, decoder.Decode(&to))
}

func emit(event any) {
	output.Lock()
	defer output.Unlock()
	fmt.Printf("%s\n", must(json.Marshal(event)))
}

func act(ctx context.Context, action any) (any, error) {
	members, _ := action.(object)
	switch {
	case action == "fail":
		return nil, errors.New("failed")
	case action == "nothing sent":
		return nil, oncegate.NothingSent(errors.New("refused"))
	case action == "unrecordable":
		return object{"id": 1, "items": []object{{"charge": func() {}}}}, nil
	case members["final"] != nil:
		return nil, convert[*oncegate.FinalError](members["final"])
	case members["nested"] != nil:
		outcome, err := execute(ctx, convert[command](members["nested"]))
		return outcome.Value, err
	}
	return action, nil
}

func work(ctx context.Context, grant *oncegate.Grant) (any, error) {
	for {
		emit(object{"fence": grant.Fence, "lost": grant.LeaseLost()})
		switch action := read[any](); action {
		case "report":
		case "await loss":
			<-grant.Context().Done()
		default:
			return act(ctx, action)
		}
	}
}

func itemWork(ctx context.Context, grant *oncegate.Grant, payload any) (result any, err error) {
	if members, _ := payload.(object); members["block_ms"] != nil {
		result = object{"lost": grant.LeaseLost()}
		time.Sleep(convert[time.Duration](members["block_ms"]) * time.Millisecond)
	} else if payload == "ask" {
		result, err = work(ctx, grant)
	} else {
		result, err = act(ctx, payload)
	}
	if err == nil {
		emit("executed")
	}
	return result, err
}

func execute(ctx context.Context, c command) (oncegate.Outcome[any], error) {
	switch key := c.Key.(type) {
	case json.Number:
		return oncegate.Execute(ctx, client, c.Operation, must(key.Int64()), c.Payload, work)
	case object:
		id := must(hex.DecodeString(strings.ReplaceAll(key["uuid"].(string), "-", "")))
		return oncegate.Execute(ctx, client, c.Operation, [16]byte(id), c.Payload, work)
	default:
		return oncegate.Execute(ctx, client, c.Operation, key.(string), c.Payload, work)
	}
}

func runBatch(c command) []object {
	// The keys of a batch have one type.
	var items []oncegate.Item[string, any]
	for _, item := range c.Items {
		key := fmt.Sprint(item[0])
		if members, isUUID := item[0].(object); isUUID {
			key = strings.ToLower(members["uuid"].(string))
		}
		items = append(items, oncegate.Item[string, any]{Key: key, Payload: item[1]})
	}
	outcomes := []object{}
	results := oncegate.RunBatch(context.Background(), client, c.Operation, items, itemWork)
	for _, it := range results {
		outcomes = append(outcomes, describe(it.Outcome, it.Err, c.Detailed))
	}
	return outcomes
}

var kinds = map[oncegate.Kind]string{
	oncegate.ErrInProgress:    "InProgress",
	oncegate.ErrUnavailable:   "Unavailable",
	oncegate.ErrKeyReused:     "KeyReused",
	oncegate.ErrIndeterminate: "Indeterminate",
	oncegate.ErrNotReplayable: "NotReplayable",
	oncegate.ErrSerialization: "Serialization",
	oncegate.ErrLeaseLost:     "LeaseLost",
	oncegate.ErrNotRecorded:   "NotRecorded",
	oncegate.ErrRejected:      "Rejected",
	oncegate.ErrNothingSent:   "NothingSent",
	oncegate.ErrFinal:         "Final",
	oncegate.ErrWork:          "Work",
}

func describe(outcome oncegate.Outcome[any], err error, isDetailed bool) object {
	var failure *oncegate.Error
	var final *oncegate.FinalError
	switch {
	case !errors.As(err, &failure) && isDetailed:
		return object{"result": outcome.Value, "replayed": outcome.Replayed}
	case err == nil:
		return object{"result": outcome.Value}
	case !isDetailed:
		return object{"error": kinds[failure.Kind]}
	case errors.As(err, &final):
		described := convert[object](final)
		described["error"], described["replayed"] = kinds[failure.Kind], final.Replayed
		return described
	}
	return object{"error": kinds[failure.Kind], "message": err.Error()}
}

func handle(w http.ResponseWriter, r *http.Request) {
	fence := r.Header.Get("Idempotency-Fence")
	if fence != "" && fence != fmt.Sprint(oncegate.GrantFrom(r.Context()).Fence) {
		panic("the header is not the grant's fence")
	}
	body := string(must(io.ReadAll(r.Body)))
	if strings.HasPrefix(r.URL.Path, "/form") {
		r.Body = io.NopCloser(strings.NewReader(body))
		body = r.FormValue("amount")
	}
	emit(object{"body": body, "fenced": fence != ""})
	action := read[any]()
	if action == "nothing sent" {
		oncegate.WriteNothingSent(w, r)
		return
	}
	if action == "fail" || r.Context().Err() != nil {
		panic(http.ErrAbortHandler)
	}
	reply := action.([]any)
	w.Header()["Content-Type"] = nil
	for _, line := range convert[[][2]string](reply[1]) {
		w.Header().Add(line[0], line[1])
	}
	w.WriteHeader(convert[int](reply[0]))
	for text := reply[2].(string); text != ""; text = text[min(len(text), 65536):] {
		must(io.WriteString(w, text[:min(len(text), 65536)]))
		w.(http.Flusher).Flush()
	}
}

// serve listens at the root, and under rootPath with that prefix removed.
func serve(rootPath string) {
	caller := func(r *http.Request) string { return r.Header.Get("Authorization") }
	middleware := oncegate.Middleware{Client: client, Caller: caller}
	protected := middleware.Handler(http.HandlerFunc(handle))
	mux := http.NewServeMux()
	mux.Handle("/", protected)
	if rootPath != "" {
		mux.Handle(rootPath+"/", http.StripPrefix(rootPath, protected))
	}
	mux.HandleFunc("/form/parsed", func(w http.ResponseWriter, r *http.Request) {
		r.FormValue("csrf")
		protected.ServeHTTP(w, r)
	})
	mux.HandleFunc("/consumed", func(w http.ResponseWriter, r *http.Request) {
		must(io.ReadAll(r.Body))
		protected.ServeHTTP(w, r)
	})
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	emit(object{"port": listener.Addr().(*net.TCPAddr).Port})
	panic(http.Serve(listener, mux))
}

func connect(settings []any) *oncegate.Client {
	if settings[0] == nil {
		return oncegate.NewInMemory()
	}
	config := oncegate.Config{
		Endpoints: convert[[]string](settings[0]),
		APIKey:    settings[1].(string),
		Timeout:   time.Duration(convert[float64](settings[2]) * float64(time.Second)),
	}
	if ca := os.Getenv("DRIVER_CA"); ca != "" {
		config.TLS = &tls.Config{RootCAs: x509.NewCertPool()}
		config.TLS.RootCAs.AppendCertsFromPEM(must(os.ReadFile(ca)))
	}
	return must(oncegate.New(config))
}

func main() {
	if len(os.Args) > 1 {
		serveJournal()
	}
	input.UseNumber()
	settings := read[[]any]()
	open := connect(settings)
	for {
		c := read[command]()
		client = open
		if c.Closed {
			client = connect(settings)
			must(0, client.Close())
		}
		switch {
		case c.Operation == "":
			serve(c.RootPath)
		case c.Items != nil:
			emit(runBatch(c))
		default:
			outcome, err := execute(context.Background(), c)
			emit(describe(outcome, err, c.Detailed))
		}
	}
}
